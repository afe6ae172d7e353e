"""Read the states of jobs, and change their times and priorities. ``Engine`` has the details."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import in_test_case
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job.locks import Place
from vtrr_django.domain.job.states import State
from vtrr_django.domain.leasing.request import PREFETCH_BYTES
from vtrr_django.engines.shared.lookups import Lookup, update_all, update_each
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.models.tables import JOB, JOB_ORDER, NOT_ACTIVATED, READY, SCHEDULED

_IS_SCHEDULED = f" AND state + 0 = {SCHEDULED}"


class _Job(NamedTuple):
    id: str
    seq: int
    partition_key: str
    precedence: int
    created_at: int
    size: int


def job_states(cursor: Cursor, queue: str, ids: Sequence[str]) -> dict[str, State]:
    """Return the state of each live job, without locking."""
    rows = Lookup(JOB, "id", "id, state").rows(cursor, queue, ids)
    return {job_id: State(state) for job_id, state in rows}


def postpone(cursor: Cursor, queue: str, ids: Sequence[str], delay: float) -> list[str]:
    """Change when scheduled jobs are due, and return their ids."""
    dialect, jobs = cursor.dialect, _lock(cursor, queue, ids, _IS_SCHEDULED)
    assignments = f"scheduled_at = {dialect.clock} + {round(delay * 1_000_000):d}"
    update_all(cursor, assignments, dialect.clock_params(), [job.seq for job in jobs])
    return [job.id for job in jobs]


def make_ready(cursor: Cursor, partitions: Partitions, places: Mapping[str, Place]) -> list[str]:
    """Make scheduled jobs ready, and return their ids."""
    dialect, jobs = cursor.dialect, _lock(cursor, partitions.name, places, _IS_SCHEDULED)
    # As after an enqueue, the next lease activates the partition of a single small job.
    marks = len(jobs) == 1 and jobs[0].size <= PREFETCH_BYTES
    ready = f"state = {READY}" + (f", lease_expires_at = {NOT_ACTIVATED}" if marks else "")
    by_time: dict[tuple[Any, ...], list[int]] = defaultdict(list)
    for job in jobs:
        if places[job.id] is Place.OWN:
            by_time["created_at",].append(job.seq)
        elif places[job.id] is Place.NEXT and (at := _next_time(cursor, partitions.name, job)):
            by_time["%s", at].append(job.seq)
        else:
            by_time[dialect.clock, *dialect.clock_params()].append(job.seq)
    for (time, *params), seqs in by_time.items():
        update_all(cursor, f"{ready}, scheduled_at = {time}", params, seqs)
    if marks:
        partitions.notifier.send(unless_busy=not partitions.config.reserve)
    else:
        _refresh_after_commit(partitions, jobs)
    return [job.id for job in jobs]


def _next_time(cursor: Cursor, queue: str, job: _Job) -> int | None:
    """Return the ``scheduled_at`` that puts a job at ``Place.NEXT``, or None if it goes last."""
    dialect = cursor.dialect
    sql = (
        f"SELECT scheduled_at FROM {JOB}{dialect.using('vtrr_job_line')} "
        f"WHERE queue = %s AND state = {READY} AND partition_key = %s "
        f"AND {dialect.equals('precedence', job.precedence)} AND scheduled_at > %s "
        f"ORDER BY {JOB_ORDER} LIMIT 1"
    )
    if not (head := cursor.rows(sql, [queue, job.partition_key, 0])):
        return None
    later = cursor.rows(sql, [queue, job.partition_key, max(head[0][0], job.created_at)])
    return later[0][0] if later else None


def raise_priorities(
    cursor: Cursor, partitions: Partitions, priorities: Mapping[str, int]
) -> list[str]:
    """Give live jobs at least these priorities, and return their ids."""
    jobs = _lock(cursor, partitions.name, priorities)
    lower = [job for job in jobs if -job.precedence < priorities[job.id]]
    update_each(cursor, "precedence = %s", [(-priorities[job.id], job.seq) for job in lower])
    _refresh_after_commit(partitions, lower)
    return [job.id for job in jobs]


def _lock(cursor: Cursor, queue: str, ids: Iterable[str], where: str = "") -> list[_Job]:
    """Lock jobs in the open transaction, except those that another one has locked."""
    columns = ", ".join([*_Job._fields[:-1], cursor.dialect.payload_size])
    lookup = Lookup(JOB, "id", columns, where, lock=cursor.dialect.lock_skip)
    return list(map(_Job._make, lookup.rows(cursor, queue, ids)))


def _refresh_after_commit(partitions: Partitions, jobs: Sequence[_Job]) -> None:
    keys = {job.partition_key for job in jobs}
    if in_test_case(partitions.store.connection):  # It never commits.
        partitions.refresh(keys)
    elif keys:
        after_commit(partitions.store.alias, lambda: partitions.refresh(keys))
