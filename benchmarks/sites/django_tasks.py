"""The tasks for every backend of Django's Tasks framework."""

from __future__ import annotations

import django

from benchmarks.sites import jobs

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task  # type: ignore[no-redef]


@task
def no_op() -> None:
    jobs.no_op()


@task
def timed(tenant: str, sent_at: float, seconds: float) -> None:
    jobs.timed(tenant, sent_at, seconds)
