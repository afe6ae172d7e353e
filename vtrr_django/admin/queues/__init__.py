"""The admin pages for queues, tenants and unfinished jobs."""

from vtrr_django.admin.queues.model_admin import QueueStateAdmin

__all__ = ["QueueStateAdmin"]
