"""Queue statistics over time.

``recorder`` updates the ``counts`` of each process, and ``writer`` adds them to the database
every few seconds. ``reader`` serves the admin, metrics and health checks.

They have their own tables, because the history may keep few jobs or none.
"""
