"""Select failed jobs for ``vtrr_requeue``, and summarize them for its dry run."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import partial, reduce
from operator import or_
from typing import Any, Final, NamedTuple

from django.db.models import Q, QuerySet
from django.db.models.functions import Right
from django.db.models.lookups import Exact

from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.management.commands._messages import printable
from vtrr_django.models import FailedJob
from vtrr_django.queues.inspect import checked_ids
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.errors import class_contains, message_contains
from vtrr_django.queues.requeue import failed_jobs, pages_to_requeue

MAX_GROUPS: Final = 20


class Match(NamedTuple):
    """A selected job."""

    id: str
    task_name: str
    error_class: str


def matching(queue: Queue, options: dict[str, Any]) -> QuerySet[FailedJob]:
    """Return the failed jobs that match the command's filters, including cancelled ones."""
    rows = failed_jobs(queue)
    if keys := options["partition"]:
        rows = rows.filter(partition_key__in=keys)
    if tasks := options["task"]:
        rows = rows.filter(reduce(or_, map(_has_task, tasks)))
    if errors := options["error"]:
        rows = rows.filter(reduce(or_, map(_has_error, errors)))
    return rows


def preview(queue: Queue, options: dict[str, Any]) -> tuple[Requeued, list[Match]]:
    """Return what the command would requeue and skip, and the details of those jobs."""
    rows, store, result = matching(queue, options), Store(queue.config.database), Requeued()
    pages: Iterable[Sequence[str]] = chunked(checked_ids(options["ids"]), MAX_KEYS)
    if not options["ids"]:
        pages = pages_to_requeue(rows, options["limit"] or sys.maxsize, result)
    details, matches = rows.order_by("failed_at", "seq").values_list(*Match._fields), list[Match]()
    for ids in pages:
        found = list(
            map(Match._make, store.with_retries(partial(list, details.filter(id__in=ids))))
        )
        result.extend(one.id for one in found)
        matches += found
    return result, matches


def _has_task(task: str) -> Q:
    # endswith would ignore case on SQLite.
    is_short_name = Exact(Right("task_name", len(task) + 1), f".{task}")
    return Q(task_name=task) | Q(is_short_name)


def _has_error(error: str) -> Q:
    return class_contains(error) | message_contains(error)


def summary(queue: Queue, matches: Sequence[Match]) -> Iterator[str]:
    """Yield the number of jobs and the latest message for each task and error class."""
    counts = Counter((one.task_name, one.error_class) for one in matches)
    latest = {(one.task_name, one.error_class): one.id for one in matches}
    rows = failed_jobs(queue)
    for group, count in counts.most_common(MAX_GROUPS):
        reasons = rows.filter(id=latest[group]).values_list("reason", flat=True)
        yield f"{count:>9,}  {printable(', '.join(filter(None, group)))}"
        if reason := Store(queue.config.database).with_retries(reasons.first):
            yield f"{'':>9}  Latest message: {printable(reason)}"
    if len(counts) > MAX_GROUPS:
        yield f"Only the {MAX_GROUPS} largest of {len(counts):,} groups are listed."
