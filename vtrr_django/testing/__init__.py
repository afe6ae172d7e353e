"""Helpers for testing a project that enqueues jobs."""

from vtrr_django.testing.assertions import assert_enqueued
from vtrr_django.testing.isolation import IsolatedQueuesMixin, NotIsolatedWarning, isolate_queues
from vtrr_django.testing.running import run_jobs
from vtrr_django.testing.schedules import fire_schedule

__all__ = [
    "IsolatedQueuesMixin",
    "NotIsolatedWarning",
    "assert_enqueued",
    "fire_schedule",
    "isolate_queues",
    "run_jobs",
]
