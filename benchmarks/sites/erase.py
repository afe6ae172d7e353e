"""vtrr-django with a large tenant to erase. See ``benchmarks.erase``."""

from __future__ import annotations

from typing import Any

from django.db import connection
from django.utils import timezone

from benchmarks.sites import jobs
from benchmarks.sites.vtrr import clear, no_op, queue, work
from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.store import Store
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.models import CompletedJob, FailedJob, JobResult

__all__ = ["clear", "work"]

TENANT = "large"


@queue.task
def sleep(self: Any, seconds: float) -> None:
    jobs.sleep(seconds)


def fill(n: int) -> None:
    """Give the tenant ``n`` each of ready, scheduled, completed and failed jobs, and results."""
    queue.pause(TENANT)
    no_op.queue(TENANT, [{}] * n)
    no_op.queue(TENANT, [{"delay": 3600}] * n)
    now = timezone.now()
    common = {
        "queue": queue.name,
        "partition_key": TENANT,
        "task_name": no_op.name,
        "payload": '{"args": [], "kwargs": {}}',
        "created_at": now,
        "ready_at": now,
    }
    _insert_copies(CompletedJob(**common, completed_at=now), n)
    _insert_copies(JobResult(**common, completed_at=now, result='"x"'), n)
    _insert_copies(FailedJob(**common, failed_at=now, traceback="x" * 1000), n)


def _insert_copies(row: Any, n: int) -> None:
    values = {
        field.column: field.get_db_prep_save(getattr(row, field.attname), connection)
        for field in row._meta.concrete_fields
        if not field.primary_key
    }
    rows = [list((values | {"id": job_id}).values()) for job_id in new_job_ids(n)]
    table = Table(row._meta.db_table, list(values))
    Store("default").transact(lambda cursor: insert_rows(cursor, [table], rows))


def send_others(n: int, seconds: float) -> None:
    sleep.queue("other", [{"args": [seconds]}] * n)


def erase() -> int:
    """Erase the tenant, and return the number of deleted rows."""
    erasure = queue.erase(TENANT)
    return erasure.waiting + erasure.completed + erasure.failed + erasure.results
