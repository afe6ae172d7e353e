"""Manage the database connections of workers and the HTTP server."""

from vtrr_django.connections.hooks import DjangoHooks

__all__ = ["DjangoHooks"]
