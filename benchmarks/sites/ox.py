"""django-ox, a backend for Django's Tasks framework."""

from __future__ import annotations

import time

from django.core.management import call_command
from django_ox.bulk import enqueue_many

from benchmarks.sites.django_tasks import no_op, timed


def send_no_op(tenant: str) -> None:
    no_op.enqueue()


def send_timed(tenant: str, seconds: float) -> None:
    timed.enqueue(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    enqueue_many(timed, [(("large", 0, seconds), {})] * n)


def work() -> None:
    # More threads are no faster. It polls as often as Huey does.
    call_command("ox_worker", concurrency=4, interval=0.03, verbosity=0)
