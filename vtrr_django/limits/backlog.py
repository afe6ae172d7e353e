"""Apply ``PARTITION_BACKLOG``. Concurrent enqueues can exceed it, because it locks no rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from django.db import DEFAULT_DB_ALIAS

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.per_tenant import read_setting
from vtrr_django.domain.values import MAX_INT32, check_integer
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import QuotaExceeded
from vtrr_django.limits.pending import JobIndex, pending_jobs

COUNT_MARGIN: Final = 10_000
"""How far beyond its limit a backlog is counted. It may be older than the limit, and any size."""

_check_limit = partial(check_integer, minimum=0, maximum=MAX_INT32)


def check_backlog(engine: Engine, jobs: Sequence[NewJob]) -> None:
    """Raise QuotaExceeded if these jobs would take a tenant over its limit."""
    if errors := backlog_errors(engine, jobs):
        raise errors[0]


def backlog_errors(engine: Engine, jobs: Sequence[NewJob]) -> list[QuotaExceeded]:
    """Return an exception for each tenant that these jobs would take over its limit."""
    if engine.config.partition_backlog is None:
        return []
    engine.lock_for_writing()
    return compare_backlogs(engine, jobs, read_limits(engine.config, jobs))


def read_limits(config: QueueConfig, jobs: Sequence[NewJob]) -> dict[str, int]:
    """Return the limits of these jobs' tenants, if any. This may call the project's function."""
    keys = dict.fromkeys(job.partition_key for job in jobs)
    limits = read_setting("PARTITION_BACKLOG", config.partition_backlog, keys, _check_limit)
    return {key: limit for key, limit in limits.items() if limit is not None}


def compare_backlogs(
    engine: Engine, jobs: Sequence[NewJob], limits: Mapping[str, int]
) -> list[QuotaExceeded]:
    """Like :func:`backlog_errors`, with the result of :func:`read_limits`."""
    if not limits:
        return []
    # Jobs in the default database never wait for its commit.
    index = (
        JobIndex() if engine.transaction_alias == DEFAULT_DB_ALIAS else pending_jobs(engine.name)
    )
    stored = engine.count_waiting(list(limits), max(limits.values()) + COUNT_MARGIN)
    counts = {key: stored[key] + index.tenants[key] for key in limits}
    requested = Counter(job.partition_key for job in jobs)
    full = {key for key in limits if counts[key] + requested[key] > limits[key]}
    if not full:
        return []
    new = _count_new(engine, [job for job in jobs if job.partition_key in full], index)
    return [
        QuotaExceeded(engine.name, key, limits[key], counts[key], number)
        for key, number in new.items()
        if counts[key] + number > limits[key]
    ]


def _count_new(engine: Engine, jobs: Sequence[NewJob], index: JobIndex) -> Counter[str]:
    """Count each tenant's jobs that duplicate no stored job, no pending job and not each other."""
    new: Counter[str] = Counter()
    for job, stored in zip(jobs, engine.duplicates(jobs), strict=True):
        size = len(index)
        index.get_or_add(job, stored)
        if len(index) > size:
            new[job.partition_key] += 1
    return new
