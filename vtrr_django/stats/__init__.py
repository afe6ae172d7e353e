"""Queue statistics over time.

``recorder`` counts in memory in each process, and ``writer`` adds those counts to the database
every few seconds. ``reader`` serves the admin, metrics and health checks.
"""
