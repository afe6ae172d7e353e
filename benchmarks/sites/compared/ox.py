"""django-ox, a backend for Django's Tasks framework."""

from __future__ import annotations

import time

import django
from django.core.management import call_command
from django_ox.bulk import enqueue_many

from benchmarks.sites.compared import jobs

if django.VERSION >= (6, 0):
    from django.tasks import task
else:
    from django_tasks import task


@task
def no_op() -> None:
    jobs.no_op()


@task
def timed(tenant: str, sent_at: float, seconds: float) -> None:
    jobs.timed(tenant, sent_at, seconds)


def clear() -> None:
    """Do nothing, because its jobs are in Django's tables."""


def send_no_op(tenant: str) -> None:
    no_op.enqueue()


def send_timed(tenant: str, seconds: float) -> None:
    timed.enqueue(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    enqueue_many(timed, [(("large", 0, seconds), {})] * n)


def work() -> None:
    # More threads are no faster. It polls as often as Huey does.
    call_command("ox_worker", concurrency=4, interval=0.03, verbosity=0)
