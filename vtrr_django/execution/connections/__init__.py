"""Manage the database connections of workers and the HTTP server."""
