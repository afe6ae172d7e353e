"""The admin pages. Importing this package registers them on the default site."""

from vtrr_django.admin import history, queues

__all__ = ["history", "queues"]
