"""List live jobs with keyset pagination."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter
from typing import Any, NamedTuple

from vtrr_django.db.cursor import MAX_UNION, Row, placeholders
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo, JobPage
from vtrr_django.domain.job.cursor import bad_cursor, read_cursor, write_cursor
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.states import State
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.models.tables import JOB, NOT_ACTIVATED


class _JobRow(NamedTuple):
    seq: int
    id: str
    state: int
    task_name: str
    payload: str
    partition_key: str
    weight: int
    precedence: int
    delivery_count: int
    timeouts: int
    msg_id: str | None
    parent_id: str | None
    created_at: int
    scheduled_at: int
    claimed_by: str | None
    claimed_at: int | None
    lease_expires_at: int | None
    postponement: str | None


@dataclass(frozen=True, slots=True)
class _Listing:
    """The jobs in one state, in the order of an index. ``order`` maps columns to their types."""

    state: State
    index: str
    order: Mapping[str, type[str | int]]
    condition: str = ""


_BY_PRIORITY: Mapping[str, type[str | int]] = {"precedence": int, "scheduled_at": int, "seq": int}
_BY_DUE: Mapping[str, type[str | int]] = {"scheduled_at": int, "seq": int}

_LISTINGS = {
    State.READY: _Listing(State.READY, "vtrr_job_line", {"partition_key": str, **_BY_PRIORITY}),
    State.SCHEDULED: _Listing(State.SCHEDULED, "vtrr_job_due", _BY_DUE),
    State.LEASED: _Listing(
        State.LEASED,
        "vtrr_job_lease",
        {"lease_expires_at": int, "seq": int},
        # Jobs that are not leased are in this index too.
        f" AND lease_expires_at > {NOT_ACTIVATED}",
    ),
}
_PARTITION_READY = _Listing(State.READY, "vtrr_job_line", _BY_PRIORITY)
_PARTITION_SCHEDULED = _Listing(State.SCHEDULED, "vtrr_job_line", _BY_DUE)

_COLUMNS = ", ".join(_JobRow._fields)
_WITHOUT_PAYLOAD = _COLUMNS.replace("payload", "'' AS payload")


_Entry = tuple[Row, _JobRow | None]
"""A position in a listing and its job, or None if the job has since changed state."""


class Browser:
    """Reads one queue's live jobs."""

    def __init__(self, name: str, store: Store) -> None:
        self.name = name
        self.store = store

    def page(
        self, state: State, partition_key: str | None, after: str | None, limit: int
    ) -> JobPage:
        jobs, cursor = self._page(state, partition_key, after, limit, _COLUMNS)
        return JobPage(jobs=list(map(self._info, jobs)), next=cursor)

    def enqueue_times(
        self, state: State, key: str | None, tasks: Collection[str], after: str | None, limit: int
    ) -> tuple[dict[str, datetime | None], str | None]:
        jobs, cursor = self._page(state, key, after, limit, _WITHOUT_PAYLOAD)
        wanted = (job for job in jobs if not tasks or job.task_name in tasks)
        return {job.id: from_microseconds(job.created_at) for job in wanted}, cursor

    def _page(
        self, state: State, key: str | None, after: str | None, limit: int, columns: str
    ) -> tuple[list[_JobRow], str | None]:
        order = _LISTINGS[state].order
        position = None if after is None else read_cursor(after, state.name, *order.values())
        if position and state is State.READY and key not in (None, position[0]):
            raise bad_cursor(after)
        found = self._find(state, key, position, limit + 1, columns)
        page = found[:limit]
        cursor = write_cursor(state.name, *page[-1][0]) if len(found) > limit else None
        return [job for _, job in page if job is not None], cursor

    def find(self, ids: Sequence[str]) -> dict[str, JobInfo]:
        by_id = Lookup(JOB, "id", _COLUMNS)
        rows = self.store.call(lambda cursor: by_id.rows(cursor, self.name, ids))
        return {job.id: self._info(job) for job in map(_JobRow._make, rows)}

    def _find(
        self,
        state: State,
        key: str | None,
        position: Sequence[Any] | None,
        limit: int,
        columns: str,
    ) -> list[_Entry]:
        if key is not None and state is State.SCHEDULED:
            return self._find_scheduled(key, position, limit, columns)
        listing, fixed = _LISTINGS[state], {} if key is None else {"partition_key": key}
        if key is not None and state is State.READY:
            listing, position = _PARTITION_READY, position and position[1:]
        position_of = attrgetter(*_LISTINGS[state].order)
        jobs: list[_JobRow] = []
        for sql, params in self._statements(listing, columns, fixed, position):
            jobs += map(_JobRow._make, self.store.read(sql, [*params, limit - len(jobs)]))
            if len(jobs) == limit:
                break
        return [(position_of(job), job) for job in jobs]

    def _statements(
        self,
        listing: _Listing,
        columns: str,
        fixed: Mapping[str, Any],
        position: Sequence[Any] | None,
    ) -> Iterator[tuple[str, list[Any]]]:
        """Yield queries for the rows after ``position``. The caller adds the LIMIT parameter.

        A row comparison such as ``(a, b) > (x, y)`` would need only one query, but not every
        database uses an index for it.
        """
        dialect = self.store.dialect
        # Workers read this page for a paused task. In a transaction, it would cost round trips.
        is_frequent = listing is _PARTITION_READY and not (position or self.store.in_transaction)
        using = dialect.using(listing.index) if is_frequent else dialect.hint(listing.index)
        for same, greater in _keyset_filters(list(listing.order), position):
            equal = {**fixed, **same}
            where = "".join(f" AND {column} = %s" for column in equal)
            where += "".join(f" AND {column} > %s" for column in greater)
            order = ", ".join(column for column in listing.order if column not in same)
            sql = (
                f"SELECT {columns} FROM {JOB}{using} WHERE queue = %s AND state = %s"
                f"{listing.condition}{where} ORDER BY {order} LIMIT %s"
            )
            yield sql, [self.name, listing.state, *equal.values(), *greater.values()]

    def _find_scheduled(
        self, key: str, position: Sequence[Any] | None, limit: int, columns: str
    ) -> list[_Entry]:
        statements = [
            (sql, [*params, limit])
            for precedence in self._precedences(key)
            for sql, params in self._statements(
                _PARTITION_SCHEDULED,
                ", ".join(_BY_DUE),
                {"partition_key": key, "precedence": precedence},
                position,
            )
        ]
        chosen = sorted(self._union(statements))[:limit]
        if not chosen:
            return []
        rows = self.store.read(
            f"SELECT {columns} FROM {JOB} WHERE seq IN {placeholders(chosen)} AND state = %s",
            [*(seq for _, seq in chosen), State.SCHEDULED],
        )
        jobs = {job.seq: job for job in map(_JobRow._make, rows)}
        return [((due, seq), jobs.get(seq)) for due, seq in chosen]

    def _precedences(self, key: str) -> list[int]:
        """Return the negated priorities of a partition's scheduled jobs, by one index lookup each.

        DISTINCT would scan all the jobs, and so would each step of a recursive query on MariaDB.
        Planning a lookup for every possible priority is slow, so this finds their range first.
        """
        select = (
            f"SELECT precedence FROM {JOB}{self.store.dialect.hint(_PARTITION_SCHEDULED.index)} "
            "WHERE queue = %s AND state = %s AND partition_key = %s"
        )
        params = [self.name, State.SCHEDULED, key]
        ends = [(f"{select} ORDER BY precedence {way} LIMIT 1", params) for way in ("ASC", "DESC")]
        if not (found := {precedence for (precedence,) in self._union(ends)}):
            return []
        probe, between = f"{select} AND precedence = %s LIMIT 1", range(min(found) + 1, max(found))
        rows = self._union([(probe, [*params, value]) for value in between])
        return [*found, *(precedence for (precedence,) in rows)]

    def _union(self, statements: Sequence[tuple[str, Sequence[Any]]]) -> list[Row]:
        found: list[Row] = []
        for chunk in chunked(statements, MAX_UNION):
            selects = (f"SELECT * FROM ({sql}) part_{n}" for n, (sql, _) in enumerate(chunk))
            params = [value for _, values in chunk for value in values]
            found += self.store.read(" UNION ALL ".join(selects), params)
        return found

    def _info(self, job: _JobRow) -> JobInfo:
        leased = job.claimed_at
        expires = None if leased is None else job.lease_expires_at
        return JobInfo(
            id=job.id,
            queue=self.name,
            state=State(job.state),
            task_name=job.task_name,
            payload=job.payload,
            partition_key=job.partition_key,
            weight=job.weight,
            priority=-job.precedence,
            delivery_count=job.delivery_count,
            timeouts=job.timeouts,
            msg_id=given_msg_id(job.msg_id, job.payload),
            parent_id=job.parent_id,
            enqueued_at=from_microseconds(job.created_at),
            ready_at=from_microseconds(job.scheduled_at),
            worker_id=job.claimed_by,
            leased_at=None if leased is None else from_microseconds(leased),
            lease_expires_at=None if expires is None else from_microseconds(expires),
            postponement=job.postponement if leased is None else None,
        )


def _keyset_filters(
    order: Sequence[str], position: Sequence[Any] | None
) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield the "equal" and "greater than" filters for the rows after a position, nearest first."""
    if position is None:
        yield {}, {}
        return
    values = dict(zip(order, position, strict=True))
    for depth in reversed(range(len(order))):
        same, column = order[:depth], order[depth]
        yield {name: values[name] for name in same}, {column: values[column]}


def queues_with_job(store: Store, queues: Sequence[str], job_id: str) -> set[str]:
    """Return the queues that have a live job with this id."""
    sql = f"SELECT queue FROM {JOB} WHERE id = %s AND queue IN"
    return {queue for (queue,) in store.call(lambda cursor: cursor.rows_in(sql, [job_id], queues))}
