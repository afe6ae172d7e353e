"""The admin pages for completed and failed jobs."""

from vtrr_django.admin.history.model_admin import CompletedJobAdmin, FailedJobAdmin

__all__ = ["CompletedJobAdmin", "FailedJobAdmin"]
