"""A worker's settings, with this project as its only app."""

from tests.management.worker_settings import *  # noqa: F403

INSTALLED_APPS = ["vtrr_django", "tests.runners.project"]
SILENCED_SYSTEM_CHECKS = ["vtrr.W002"]  # One queue has short leases.
TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": []}}
