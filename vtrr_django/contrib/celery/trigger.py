"""The published path of ``JobFailed``, which Celery's result backends have stored."""

from vtrr_django.contrib.celery.failures import JobFailed

__all__ = ["JobFailed"]
