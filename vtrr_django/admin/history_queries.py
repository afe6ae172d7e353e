"""List the queues, tasks and error classes in the history without a ``DISTINCT`` over all rows."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from django.db import connections, router
from django.db.models import Max, Min

from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.registry import known_queues

FinishedJob = CompletedJob | FailedJob
HistoryModel = type[CompletedJob] | type[FailedJob]

MAX_QUEUES: Final = 200
RECENT_ROWS: Final = 1000


def history_database(queue: str | None) -> str:
    """Return the database of a queue's history. The default is the router's, if it has queues."""
    queues = declared_queues()
    if queue is not None and queue in queues:
        return queues[queue].config.database
    used = [one.config.database for one in queues.values()]
    routed: str = router.db_for_read(FailedJob)
    return routed if routed in used else used[0]


def finished_field(model: HistoryModel) -> str:
    """Return the name of the field with a job's finish time."""
    return "failed_at" if model is FailedJob else "completed_at"


def all_rows(model: HistoryModel, alias: str) -> Any:
    """Return an unordered queryset."""
    return model._default_manager.using(alias).order_by()


def queue_spans(model: HistoryModel, alias: str) -> dict[str, list[datetime]]:
    """Return the first and last finish time of each queue, using a loose index scan."""
    column = finished_field(model)
    if connections[alias].vendor == "mysql":  # It does this natively, but not within a CTE.
        rows = all_rows(model, alias).values_list("queue").annotate(Min(column), Max(column))
        return {queue: span for queue, *span in rows[:MAX_QUEUES]}
    table = connections[alias].ops.quote_name(model._meta.db_table)
    # Each queue gets two rows, because raw() only converts columns that are named like a field.
    bounds = " UNION ALL ".join(
        f"SELECT n AS seq, name AS queue, "  # noqa: S608 - no user input
        f"(SELECT {function}({column}) FROM {table} WHERE queue = name) AS {column} "
        "FROM seen WHERE name IS NOT NULL"
        for function in ("MIN", "MAX")
    )
    rows = all_rows(model, alias).raw(
        f"WITH RECURSIVE seen (n, name) AS (SELECT 1, (SELECT MIN(queue) FROM {table}) "  # noqa: S608
        f"UNION ALL SELECT n + 1, (SELECT MIN(queue) FROM {table} WHERE queue > name) "
        f"FROM seen WHERE name IS NOT NULL AND n < {MAX_QUEUES}) {bounds}"
    )
    spans: dict[str, list[datetime]] = {}
    for row in rows:
        if at := getattr(row, column):  # The queue's rows may have just been pruned.
            spans.setdefault(row.queue, []).append(at)
    return spans


def queue_names(model: HistoryModel, alias: str) -> list[str]:
    """Return the queues that have rows. Every index starts with the queue."""
    return list(queue_spans(model, alias))


def recent_names(model: HistoryModel, alias: str, queue: str | None) -> tuple[set[str], set[str]]:
    """Return the registered and recent tasks, and the recent error classes."""
    rows = all_rows(model, alias).order_by("-seq")
    if queue is not None:
        rows = rows.filter(queue=queue).order_by(f"-{finished_field(model)}")
    columns = ["task_name", "error_class"] if model is FailedJob else ["task_name"]
    recent = set(rows.values_list(*columns)[:RECENT_ROWS])
    queues = {*known_queues(), *declared_queues().values()}
    tasks = {task for q in queues if queue in (None, q.name) for task in q.runnables}
    return tasks | {row[0] for row in recent}, {row[1] for row in recent if len(row) > 1}
