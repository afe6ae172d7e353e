"""The worker hooks that keep Django's database connections usable."""

from vtrr_django.execution.connections.hooks import DjangoHooks

__all__ = ["DjangoHooks"]
