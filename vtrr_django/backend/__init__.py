"""A backend for Django's Tasks framework. This can be imported before the apps are ready."""

from vtrr_django.backend.backend import FairBackend
from vtrr_django.backend.task import FairTask
from vtrr_django.backend.typed import fair_task, using

__all__ = ["FairBackend", "FairTask", "fair_task", "using"]
