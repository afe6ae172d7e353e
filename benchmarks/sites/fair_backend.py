"""Django's Tasks framework with ``FairBackend`` and ``vtrr_worker``."""

from __future__ import annotations

import time

from django.db import transaction

import vtrr_django
from benchmarks.sites.django_tasks import no_op, timed
from benchmarks.sites.vtrr import clear, work

__all__ = ["clear", "work"]


def send_no_op(tenant: str) -> None:
    with vtrr_django.tenant(tenant):
        no_op.enqueue()


def send_timed(tenant: str, seconds: float) -> None:
    with vtrr_django.tenant(tenant):
        timed.enqueue(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    with transaction.atomic():
        for _ in range(n):
            send_timed("large", seconds)
