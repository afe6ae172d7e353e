"""dj-queue, a backend for Django's Tasks framework."""

from __future__ import annotations

import time

from django.core.management import call_command

from benchmarks.sites.django_tasks import no_op, timed


def send_no_op(tenant: str) -> None:
    no_op.enqueue()


def send_timed(tenant: str, seconds: float) -> None:
    timed.enqueue(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    timed.get_backend().enqueue_all([(timed, ("large", 0, seconds), {})] * n)  # type: ignore[attr-defined]


def work() -> None:
    call_command("dj_queue", "--mode", "async", "--only-work", verbosity=0)
