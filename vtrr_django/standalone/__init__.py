"""Queues in a directory of SQLite files, for programs that have no Django project."""
