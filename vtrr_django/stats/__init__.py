"""Queue statistics over time.

``recorder`` updates the ``counts`` of each process, and ``writer`` adds them to the database
every few seconds. ``reader`` serves the admin, metrics and health checks.
"""
