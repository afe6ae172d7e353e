"""The statements for ``LockRequest``.

Rows are read without locking, and changed by primary key if they are still as they were read.
Nothing therefore waits for the open transaction of an enqueue.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import MAX_KEYS, MAX_UNION, Cursor, placeholders
from vtrr_django.db.store import Conflict
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.locks import NEAREST_LENDERS, Request, Stage, permit_name
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.engines.shared.lookups import Lookup, first_values, for_each, list_seqs
from vtrr_django.engines.shared.other_stores import may_have
from vtrr_django.models.tables import LOCK

PAGE_SIZE: Final = 200

_FIRST_READ: Final = 10
"""How many of a lock's requests are read before its limit is known."""

_COLUMNS = ", ".join(Request._fields)
_TABLE = Table(LOCK, [name for name in Request._fields if name != "seq"], key="permit")
_BY_JOB = Lookup(LOCK, "id", _COLUMNS)


class _Expression(NamedTuple):
    """The SQL for a column's new value, and its parameters."""

    sql: str
    params: Sequence[Any] = ()


def _now(cursor: Cursor, delay: float = 0.0) -> _Expression:
    dialect = cursor.dialect
    return _Expression(f"{dialect.clock} + {round(delay * SECOND):d}", dialect.clock_params())


def add(cursor: Cursor, engine: Engine, requests: Sequence[NewRequest]) -> None:
    """Insert the requests of an engine's jobs, in order."""
    lock_requests.insert(cursor, engine.name, engine.store_id, requests)


def end_delays(cursor: Cursor, last: Request) -> None:
    """Let a page of a lock's delayed requests wait for it, if they are due no later than ``last``.

    Jobs that become due together then keep their order, whichever is leased first.
    """
    rows = cursor.rows(
        f"SELECT {_COLUMNS} FROM {LOCK}{cursor.dialect.using('vtrr_lock_order')} "
        f"WHERE digest = %s AND stage = {Stage.DELAYED} AND due_at <= %s "
        f"ORDER BY due_at, seq LIMIT {PAGE_SIZE}",
        [last.digest, last.due_at],
    )
    start_waiting(cursor, list(map(Request._make, rows)))


def start_waiting(cursor: Cursor, due: Sequence[Request]) -> None:
    """Put delayed requests behind those that are waiting for their locks."""
    if delete(cursor, due) != len(due):
        raise Conflict("Another worker has moved the same requests for a lock.")
    stage, now = int(Stage.WAITING), cursor.now()
    waiting = [one._replace(stage=stage, due_at=0, changed_at=now) for one in due]
    insert_rows(cursor, [_TABLE], list(map(attrgetter(*_TABLE.columns), waiting)))


def make_due(cursor: Cursor, requests: Collection[Request], delay: float = 0.0) -> None:
    """Make delayed requests due in ``delay`` seconds."""
    move(cursor, requests, Stage.DELAYED, Stage.DELAYED, due_at=_now(cursor, delay))


def of_jobs(cursor: Cursor, queue: str, ids: Iterable[str]) -> list[Request]:
    """Return the requests of these jobs."""
    return sorted(map(Request._make, _BY_JOB.rows(cursor, queue, ids)))


def of_own_jobs(cursor: Cursor, engine: Engine, ids: Iterable[str]) -> list[Request]:
    """Like :func:`of_jobs`, but omit the jobs with the same ids in another store."""
    return [one for one in of_jobs(cursor, engine.name, ids) if may_have(engine, one.store)]


def of_locks(
    cursor: Cursor, digests: Iterable[str], size: int = _FIRST_READ
) -> dict[str, list[Request]]:
    """Return each lock's holders, followed by at least those requests that could be granted."""
    dialect, locks = cursor.dialect, defaultdict[str, list[Request]](list)
    select = f"SELECT {_COLUMNS} FROM {LOCK}{dialect.using('vtrr_lock_order')} WHERE digest ="
    order = f"due_at, seq LIMIT {size:d}"
    for chunk in chunked(sorted(set(digests)), MAX_UNION):
        if dialect.lateral:
            # To order by stage, PostgreSQL could use vtrr_lock_priority and sort a whole stage.
            parts = (f"({select} wanted AND stage = {one:d} ORDER BY {order})" for one in Stage)
            rows = cursor.rows(*for_each(chunk, " UNION ALL ".join(parts), []))
        else:
            part = dialect.union_part.format(f"{select} %s ORDER BY stage, {order}")
            rows = cursor.rows(" UNION ALL ".join([part] * len(chunk)), chunk)
        for request in sorted(map(Request._make, rows)):
            if len(locks[request.digest]) < size:
                locks[request.digest].append(request)
    for digest, found in list(locks.items()):
        if len(found) == size <= found[0].lock_limit:
            del locks[digest]
            locks |= of_locks(cursor, [digest], found[0].lock_limit + 1)
    return dict(locks)


def top_priorities(cursor: Cursor, holders: Sequence[Request]) -> dict[str, int]:
    """Return the highest priority that each of these holders' locks lends, if any."""
    using, where = cursor.dialect.using, f"WHERE digest = %s AND stage = {Stage.WAITING}"
    of_all = (
        f"SELECT priority FROM {LOCK}{using('vtrr_lock_priority')} {where} "
        "AND priority IS NOT NULL ORDER BY priority DESC"
    )
    of_nearest = (
        f"SELECT MAX(priority) FROM (SELECT priority FROM {LOCK}{using('vtrr_lock_order')} {where} "
        f"ORDER BY due_at, seq LIMIT {NEAREST_LENDERS}) nearest"
    )
    shared = {one.digest for one in holders if one.lock_limit > 1}
    rows = first_values(cursor, list({one.digest for one in holders} - shared), [of_all])
    rows += first_values(cursor, list(shared), [of_nearest])
    return {digest: priority for digest, _, priority in rows if priority is not None}


def record_priority(cursor: Cursor, holders: Collection[Request], priority: int) -> None:
    """Record that these jobs have been lent a priority."""
    move(cursor, holders, Stage.HOLDING, Stage.HOLDING, priority=_Expression(f"{priority:d}"))


def digests_after(cursor: Cursor, queue: str, stage: Stage, after: str) -> list[str]:
    """Return the next locks with a request at this stage. A long backlog only costs one page."""
    rows = cursor.rows(
        f"SELECT digest FROM {LOCK}{cursor.dialect.using('vtrr_lock_stage')} "
        f"WHERE queue = %s AND {cursor.dialect.equals('stage', stage)} AND digest > %s "
        f"ORDER BY stage, digest LIMIT {PAGE_SIZE}",
        [queue, after],
    )
    return list(dict.fromkeys(digest for (digest,) in rows))


def queues_after(cursor: Cursor, names: Sequence[str]) -> set[str]:
    """Return the next queue with a request after each name, to list queues without a scan."""
    table = LOCK + cursor.dialect.using("vtrr_lock_job")
    select = f"SELECT queue FROM {table} WHERE queue > %s ORDER BY queue"
    return {name for _, _, name in first_values(cursor, names, [select]) if name is not None}


def jobs_after(cursor: Cursor, queue: str, after: str, limit: int) -> dict[str, str]:
    """Return the tenants of a queue's next jobs that have a request, by job id."""
    rows = cursor.rows(
        f"SELECT id, partition_key FROM {LOCK}{cursor.dialect.using('vtrr_lock_job')} "
        f"WHERE queue = %s AND id > %s ORDER BY id LIMIT {limit:d}",
        [queue, after],
    )
    return dict(rows)


def move(
    cursor: Cursor,
    requests: Collection[Request],
    before: int,
    after: Stage,
    **columns: _Expression,
) -> bool:
    """Change the stage and ``columns`` of the requests that are still at the stage ``before``.

    Return whether all were. If only some were, those are changed anyway. Passing the same stage
    twice locks the rows, and checks that they still have it.
    """
    values = {"stage": _Expression(f"{after:d}"), **columns}
    assignments = ", ".join(f"{column} = {value.sql}" for column, value in values.items())
    params = [param for value in values.values() for param in value.params]
    count = 0
    for chunk in _chunks(cursor, requests):
        # "+ 0" keeps the planner from the indexes on stage, so that it uses the primary key.
        count += cursor.run(
            f"UPDATE {LOCK}{cursor.dialect.using('PRIMARY')} SET {assignments} "
            f"WHERE seq IN ({list_seqs(one.seq for one in chunk)}) AND stage + 0 = {before:d}",
            params,
        )
    return count == len(requests)


def _chunks(cursor: Cursor, requests: Iterable[Request]) -> Iterable[Sequence[Request]]:
    # SQLite may scan the table for a list of keys, but never for one.
    return chunked(list(requests), 1 if cursor.dialect.serial else MAX_KEYS)


def grant(cursor: Cursor, permits: dict[Request, int]) -> bool:
    """Give waiting requests their permits. Raise IntegrityError if one of those is taken."""
    now = _now(cursor)
    for chunk in _chunks(cursor, permits):
        cases = " ".join(f"WHEN {request.seq:d} THEN %s" for request in chunk)
        names = [permit_name(request.digest, permits[request]) for request in chunk]
        permit = _Expression(f"CASE seq {cases} END", names)
        if not move(cursor, chunk, Stage.WAITING, Stage.HOLDING, permit=permit, changed_at=now):
            return False
    return True


def start(cursor: Cursor, request: Request, token: str) -> bool:
    """Record the lease under which a holder starts. Return False if the request has changed."""
    return move(cursor, [request], request.stage, Stage.HOLDING, token=_Expression("%s", [token]))


def keep_waiting(cursor: Cursor, request: Request) -> bool:
    """Confirm that a job must wait. Return False if its request has changed."""
    return move(cursor, [request], request.stage, Stage.WAITING, permit=_Expression("NULL"))


def delete(cursor: Cursor, requests: Iterable[Request], stage: Stage | None = None) -> int:
    """Delete requests and return how many. Skip those with a newer lease or another ``stage``."""
    condition = "" if stage is None else f" AND stage + 0 = {stage:d}"
    if cursor.dialect.order_selects_index:
        condition += cursor.dialect.using("PRIMARY")
    count = 0
    for chunk in _chunks(cursor, requests):
        tokens = {one.token for one in chunk}  # A lease's token is never that of another job.
        sql = cursor.dialect.delete_rows(LOCK, "seq", len(chunk))
        sql += f" AND token IN {placeholders(tokens)}{condition}"
        count += cursor.run(sql, [*(one.seq for one in chunk), *tokens])
    return count
