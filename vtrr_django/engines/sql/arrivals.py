"""Find arrivals, or marked jobs: new jobs whose partition is not activated yet.

A single enqueue is one INSERT with ``lease_expires_at = NOT_ACTIVATED``, in an index that each
lease reads anyway. The next lease activates the partition and clears the mark, in one transaction.
Activating thousands of tenants at once would stop the queue for seconds, so they are activated in
chunks, each just before its turn.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any, NamedTuple

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.dialect import Dialect
from vtrr_django.db.store import Store
from vtrr_django.domain.job.task_pauses import NO_PAUSES, TaskPauses, decode_pauses
from vtrr_django.domain.leasing.request import Wait
from vtrr_django.domain.settings.rates import MAX_WAIT, SECOND
from vtrr_django.engines.shared.lookups import Lookup, list_seqs, select_jobs, update_all
from vtrr_django.models.tables import JOB, NOT_ACTIVATED, PARTITION, QUEUE, SCHEDULED

MAX_ARRIVALS = MAX_KEYS
"""The maximum number of marked (new) jobs whose partitions one lease activates."""

MAX_UNBLOCKED = 100
"""The maximum number of rate-limited partitions that one lease checks again."""

UNBLOCKED_IN_LEASE = 10
"""If more partitions than this leave their rate limit, a separate transaction activates them."""

_PAUSED = -1

_UP_TO_DATE = Lookup(
    PARTITION,
    "partition_key",
    "CASE WHEN at_limit OR paused OR (eligible AND head_precedence <= marked.precedence) "
    "THEN 1 ELSE 0 END",
)


@dataclass(slots=True)
class Arrivals:
    """A queue's state before a lease, with the new jobs that partition rows don't reflect yet.

    Attributes:
        paused: Whether the queue is paused or throttled.
        is_empty: Whether no job can be leased, and nothing needs to be updated first.
        has_leases: Whether any job is leased.
        has_due, has_expired: Whether a scheduled job is due, and whether a lease has expired.
        jobs: The partition key of each new job, by its primary key.
        outdated: Those jobs' partitions whose rows don't show that job as ready or next.
        missing: Those jobs' partitions that have no row.
        can_wait: Whether the new jobs were left out, because none of them can be leased yet.
        unblocked: The partitions whose rate may let a job start again.
        throttled_for: The microseconds until the queue's throttle ends, or 0.
        blocked_for: The microseconds until a rate-limited partition may run, or None.
    """

    paused: bool = False
    is_empty: bool = False
    has_leases: bool = False
    has_due: bool = False
    has_expired: bool = False
    jobs: dict[int, str] = field(default_factory=dict)
    outdated: set[str] = field(default_factory=set)
    missing: set[str] = field(default_factory=set)
    can_wait: bool = False
    unblocked: set[str] = field(default_factory=set)
    throttled_for: int = 0
    blocked_for: int | None = None
    task_pauses: TaskPauses = NO_PAUSES

    def wait(self, waits: dict[str, int], *, has_jobs: bool) -> Wait | None:
        """Return how long a rate or throttle blocks jobs. ``waits`` has microseconds by tenant."""
        if self.paused:
            wait = Wait(min(self.throttled_for, MAX_WAIT) / SECOND, whole_queue=True)
            return wait if self.throttled_for else None
        known = list(waits.values())
        if self.blocked_for is not None:
            known.append(self.blocked_for)
        if not has_jobs and not self.unblocked.issubset(waits):
            known.append(0)  # Another worker locked these, so their waits are unknown.
        return Wait(max(0, min(known)) / SECOND) if known else None


class _Statements(NamedTuple):
    """SQL fragments for what a lease reads first.

    ``state`` selects the queue's pause and next due times, ``marked`` is the FROM clause for jobs
    that no lease has seen yet, and ``arrivals`` is the full query for both.
    """

    state: str
    marked: str
    arrivals: str


def _blocked(dialect: Dialect) -> str:
    # A release without rates leaves blocked_until set when it pauses a partition.
    return (
        f"FROM {PARTITION}{dialect.using('vtrr_partition_blocked')} WHERE queue = %s "
        "AND blocked_until > 0 AND NOT paused ORDER BY blocked_until LIMIT"
    )


@cache
def _statements(dialect: Dialect, limit: int) -> _Statements:
    closed = (
        f"(SELECT CASE WHEN paused THEN {_PAUSED} ELSE throttled_until END FROM {QUEUE} "
        "WHERE queue = %s)"
    )
    blocked = f"(SELECT blocked_until {_blocked(dialect)} 1)"
    # PostgreSQL takes twice as long to plan these with MIN().
    due = (
        f"(SELECT scheduled_at FROM {JOB}{dialect.using('vtrr_job_due')} "
        f"WHERE queue = %s AND state = {SCHEDULED} ORDER BY scheduled_at LIMIT 1)"
    )
    expires = (
        f"(SELECT lease_expires_at FROM {JOB}{dialect.using('vtrr_job_lease')} WHERE queue = %s "
        f"AND lease_expires_at > {NOT_ACTIVATED} ORDER BY lease_expires_at LIMIT 1)"
    )
    eligible = (
        f"(SELECT 1 FROM {PARTITION}{dialect.using('vtrr_partition_next')} "
        "WHERE queue = %s AND eligible = %s ORDER BY virtual_time LIMIT 1)"
    )
    pauses = f"(SELECT task_pauses FROM {QUEUE} WHERE queue = %s)"
    # See _queue_state().
    columns = (closed, due, expires, blocked, eligible, dialect.clock, pauses)
    state = ", ".join(columns)
    marked = (
        f"FROM {JOB}{dialect.using('vtrr_job_lease')} WHERE queue = %s "
        f"AND lease_expires_at <= {NOT_ACTIVATED} ORDER BY lease_expires_at LIMIT"
    )
    # One row has the queue's state and no key. The others are marked jobs.
    arrivals = (
        f"SELECT NULL, {state} UNION ALL "
        f"SELECT partition_key, ({_UP_TO_DATE.one(dialect, 'marked.partition_key')}), seq"
        f"{', NULL' * (len(columns) - 2)} "
        f"FROM (SELECT seq, partition_key, precedence {marked} {limit}) marked"
    )
    return _Statements(state, marked, arrivals)


def read_arrivals(store: Store, queue: str, *, unless_behind: int = 0) -> Arrivals:
    """Read the queue's state and the new jobs that no lease has seen yet, without locking.

    If ``unless_behind`` isn't 0, omit those jobs when that many partitions would run before them.
    """
    dialect = store.dialect
    statements = _statements(dialect, MAX_ARRIVALS)
    params = [queue, queue, queue, queue, queue, True, *dialect.clock_params(), queue]
    if unless_behind:
        # A new job's tag is at least the queue's virtual time, and the older id wins a tie.
        [(*values, can_wait)] = store.read(
            f"SELECT {statements.state}, "
            f"(SELECT virtual_time <= (SELECT leased_tag FROM {PARTITION}"
            f"{dialect.using('vtrr_partition_tag')} WHERE queue = %s AND period = p.period "
            f"ORDER BY leased_tag DESC LIMIT 1) AND head_id < (SELECT id {statements.marked} 1) "
            f"FROM (SELECT virtual_time, head_id, period FROM {PARTITION}"
            f"{dialect.using('vtrr_partition_next')} WHERE queue = %s AND eligible = %s "
            f"ORDER BY virtual_time, head_id LIMIT 1 OFFSET {unless_behind - 1:d}) p)",
            [*params, queue, queue, queue, True],
        )
        if can_wait:
            return replace(_queue_state(values), can_wait=True)
    rows = store.read(statements.arrivals, [*params, queue, queue])
    arrivals = next(_queue_state(values) for key, *values in rows if key is None)
    for key, up_to_date, seq, *_ in rows:
        if key is not None:
            arrivals.jobs[seq], arrivals.is_empty = key, False
            if not up_to_date:
                (arrivals.missing if up_to_date is None else arrivals.outdated).add(key)
    return arrivals


def _queue_state(values: Sequence[Any]) -> Arrivals:
    closed, due, expires, blocked, eligible, now, pauses = values
    return Arrivals(
        is_empty=not eligible and all(at is None or at > now for at in (due, expires, blocked)),
        paused=closed == _PAUSED or (closed or 0) > now,
        has_leases=expires is not None,
        has_due=due is not None and due <= now,
        has_expired=expires is not None and expires <= now,
        throttled_for=max(0, (closed or 0) - now),
        blocked_for=None if blocked is None else blocked - now,
        task_pauses=decode_pauses(pauses),
    )


def marked_keys(cursor: Cursor, queue: str) -> set[str]:
    """Return the partition keys of the new jobs that no lease has seen yet."""
    source = _statements(cursor.dialect, MAX_ARRIVALS).marked
    return {key for (key,) in cursor.rows(f"SELECT partition_key {source} {MAX_ARRIVALS}", [queue])}


def read_unblocked(store: Store, queue: str) -> tuple[set[str], int | None]:
    """Return partitions whose rate wait is over, and the microseconds until the next one's is."""
    dialect = store.dialect
    rows = store.read(
        f"SELECT partition_key, blocked_until - {dialect.clock} {_blocked(dialect)} %s",
        [*dialect.clock_params(), queue, MAX_UNBLOCKED + 1],
    )
    due = {key for key, wait in rows[:MAX_UNBLOCKED] if wait <= 0}
    return due, min((wait for key, wait in rows if key not in due), default=None)


def clear_marks(cursor: Cursor, seqs: Collection[int]) -> None:
    """Record that a lease has seen the new jobs with these primary keys. Skip locked rows."""
    dialect = cursor.dialect
    marked = f" AND lease_expires_at + 0 = {NOT_ACTIVATED}"
    if seqs and not dialect.serial:
        select = select_jobs(dialect, "seq", list_seqs(seqs), marked)
        seqs = [seq for (seq,) in cursor.rows(select + dialect.lock_skip)]
    update_all(cursor, "lease_expires_at = NULL", [], seqs, marked)
