"""django-tasks-db, a backend for Django's Tasks framework."""

from __future__ import annotations

from django.core.management import call_command

from benchmarks.sites.django_tasks import no_op


def send_no_op(tenant: str) -> None:
    no_op.enqueue()


def work(*, burst: bool) -> None:
    call_command(
        "db_worker", batch=burst, interval=0, startup_delay=False, reload=False, verbosity=0
    )
