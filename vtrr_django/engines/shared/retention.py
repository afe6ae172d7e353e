"""Delete the finished jobs that the retention settings no longer keep.

With ``PARTITION_RETENTION``, most old rows must stay, and there can be millions. One call therefore
doesn't read them all. It checks the busiest tenants, and continues a rotation through the others.
The work is done by generators, so that maintenance can pause it after any chunk.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from operator import itemgetter
from typing import Any, Final, NamedTuple

from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.db.store import Conflict, Store
from vtrr_django.domain.chunks import chunked_by_size
from vtrr_django.domain.job.own_ids import GENERATED_PATTERN, OWN_ID_MARK
from vtrr_django.domain.job.unique_keys import PREFIX, is_unique
from vtrr_django.domain.payloads.payload import hash_arguments
from vtrr_django.domain.settings.config import PARTITION_RETENTION_SECONDS
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.shared.lookups import list_seqs, select_by_seq
from vtrr_django.models.tables import FAILED, KEY

ROTATION_ROWS: Final = 20_000
"""The number of kept rows after which a call leaves the remaining tenants for the next one."""

_ROTATION_CHECKS: Final = 1000
"""The same for tenants with too many rows, which each take a transaction."""

_PAGE_ROWS: Final = 1000
_BUSIEST_TENANTS: Final = 10

_COLUMNS: Final = ("id", "queue", "partition_key", "task_name")
_KEYS: Final = Table(KEY, [*_COLUMNS, "ended_at", "msg_id", "digest", "failed"], overwrite=True)

_HAS_OWN_ID: Final = "(id NOT LIKE %s OR payload LIKE %s)"
_OWN_ID_PARAMS: Final = (GENERATED_PATTERN, f"%{OWN_ID_MARK}%")

_READ_BYTES: Final = 8 * 1024 * 1024


class _Condition(NamedTuple):
    sql: str
    params: list[Any]


@dataclass
class Pruner:
    """Prunes one queue's rows in a table of completed jobs, failed jobs, results or keys.

    Attributes:
        index_prefix: The start of the names of the table's indexes.
        ended_at: The column with the time at which a job finished.
        key_seconds: How long after its end a deleted job's own id and msg_id are remembered.
        last_tenant: Where the previous call left the rotation.
        unchecked: The rows that the previous :meth:`prune_unless` didn't reach.
    """

    store: Store
    queue: str
    table: str
    index_prefix: str
    ended_at: str
    key_seconds: float = 0.0
    last_tenant: str | None = None
    unchecked: _Condition | None = None

    def prune(
        self, now: int, seconds: float, keep: int | None, per_tenant: int, chunk: int
    ) -> Iterator[int]:
        """Delete the rows that are older than ``seconds``, and yield each chunk's count.

        Spare the queue's newest ``keep`` rows, or all if that is None, and for a limited time each
        tenant's newest ``per_tenant``. ``now`` is in Unix microseconds.
        """
        if keep is None or not (surplus := self._surplus(now, seconds, keep)):
            return
        expired = self._surplus(now, PARTITION_RETENTION_SECONDS, keep) if per_tenant else surplus
        while expired and (seqs := self._newest("seq", expired, chunk)):
            yield self._delete(seqs, now)
        for tenant in self._tenants_to_check(surplus, per_tenant) if per_tenant else ():
            for seqs in self._excess(tenant, surplus, per_tenant, chunk):
                yield self._delete(seqs, now)
            yield 0

    def prune_unless(
        self, needed: Callable[[list[str]], set[str]], now: int, seconds: float, chunk: int
    ) -> Iterator[None]:
        """Delete the rows older than ``seconds``, except those whose job ids ``needed`` selects."""
        at, kept = self.ended_at, 0
        where = self.unchecked or self._surplus(now, seconds, 0)
        while where and kept < ROTATION_ROWS:
            rest = f"{where.sql} ORDER BY {at} DESC, seq DESC LIMIT %s"
            rows = self._read(f"id, {at}, seq", "at", rest, *where.params, chunk)
            kept += len(ids := needed([job_id for job_id, _, _ in rows]))
            if seqs := [seq for job_id, _, seq in rows if job_id not in ids]:
                self._delete(seqs, now)
            where = self._up_to(rows[-1][1], rows[-1][2] - 1) if len(rows) == chunk else None
            yield
        self.unchecked = where

    def _up_to(self, ended: object, seq: int) -> _Condition:
        at = self.ended_at
        return _Condition(f"{at} <= %s AND ({at} < %s OR seq <= %s)", [ended, ended, seq])

    def _surplus(self, now: int, seconds: float, keep: int) -> _Condition | None:
        """Return the condition for rows that are too old and not among the newest ``keep``."""
        at, until = self.ended_at, self.store.adapt_time(now - round(seconds * SECOND))
        sql = (
            f"SELECT {at}, seq, {at} > %s FROM {self._table('at')} WHERE queue = %s "
            f"ORDER BY {at} DESC, seq DESC LIMIT 1 OFFSET %s"
        )
        for ended, seq, is_recent in self.store.read(sql, [until, self.queue, int(keep)]):
            if is_recent:
                return _Condition(f"{at} <= %s", [until])
            return self._up_to(ended, seq)
        return None

    def _tenants_to_check(self, surplus: _Condition, per_tenant: int) -> Iterator[str]:
        """Yield tenants that may have too many rows. The caller prunes each before the next."""
        checked: set[str] = set()
        while recent := Counter(self._newest("partition_key", surplus, _PAGE_ROWS)):
            busiest = [key for key, _ in recent.most_common(_BUSIEST_TENANTS) if key not in checked]
            if not busiest:
                if self.last_tenant is None:  # Short-lived processes must not all start alike.
                    self.last_tenant = random.choice(list(recent))  # noqa: S311
                yield from islice(self._rotation(self.last_tenant, per_tenant), _ROTATION_CHECKS)
                return
            yield from busiest
            checked.update(busiest)

    def _rotation(self, start: str, per_tenant: int) -> Iterator[str]:
        """Yield the tenants after ``start`` that may have too many rows, and then wrap around."""
        kept = 0
        for after, end in ((start, None), (None, start)):
            for key, count in self._counts(after, end):
                if count is None or count > per_tenant:
                    yield key
                self.last_tenant = key
                kept += min(count or per_tenant, per_tenant)
                if kept >= ROTATION_ROWS:
                    return

    def _counts(self, after: str | None, end: str | None) -> Iterator[tuple[str, int | None]]:
        """Yield a range of tenants with their row counts. None means that a count is incomplete."""
        while True:
            bounds = {sign: key for sign, key in ((">", after), ("<=", end)) if key is not None}
            where = " AND ".join(f"partition_key {sign} %s" for sign in bounds)
            rest = f"{where} ORDER BY partition_key LIMIT {_PAGE_ROWS}"
            rows = self._read("partition_key", "partition", rest, *bounds.values())
            counts = Counter(key for (key,) in rows)
            if len(rows) < _PAGE_ROWS:
                yield from counts.items()
                return
            after = rows[-1][0]
            yield from {**counts, after: None}.items()

    def _excess(
        self, key: str, surplus: _Condition, per_tenant: int, chunk: int
    ) -> Iterator[list[int]]:
        """Yield the primary keys of a tenant's rows to delete, in chunks."""
        dialect = self.store.dialect
        own = dialect.equals("partition_key", "%s")
        keys = [key] * own.count("%s")
        order = "partition_key DESC, seq DESC" if dialect.order_selects_index else "seq DESC"
        first_excess = f"{own} ORDER BY {order} LIMIT 1 OFFSET %s"
        page = f"{own} AND seq <= %s AND {surplus.sql} ORDER BY {order} LIMIT %s"
        rows = self._read("seq", "partition", first_excess, *keys, per_tenant)
        while rows:
            rows = self._read("seq", "partition", page, *keys, rows[-1][0], *surplus.params, chunk)
            if rows:
                yield [seq for (seq,) in rows]
            if len(rows) < chunk:
                return

    def _delete(self, seqs: list[int], now: int) -> int:
        dialect = self.store.dialect
        hint = dialect.using("PRIMARY") if dialect.order_selects_index else ""
        since = self.store.adapt_time(now - round(self.key_seconds * SECOND))

        def delete(cursor: Cursor) -> int:
            moved = set(move_to_keys(cursor, self.table, seqs, since) if self.key_seconds else ())
            rest = [seq for seq in seqs if seq not in moved]
            return len(moved) + cursor.delete(self.table, "seq", rest, hint)

        return self.store.transact(delete)

    def _newest(self, column: str, where: _Condition, limit: int) -> list[Any]:
        rest = f"{where.sql} ORDER BY {self.ended_at} DESC LIMIT %s"
        return [value for (value,) in self._read(column, "at", rest, *where.params, limit)]

    def _read(self, column: str, index: str, rest: str, *params: object) -> list[Row]:
        sql = f"SELECT {column} FROM {self._table(index)} WHERE queue = %s AND {rest}"
        return self.store.read(sql, [self.queue, *params])

    def _table(self, index: str) -> str:
        return self.table + self.store.dialect.using(f"{self.index_prefix}_{index}")


def move_to_keys(cursor: Cursor, table: str, seqs: Sequence[int], since: object) -> list[int]:
    """Replace those history rows that have their own key and ended after ``since`` with JobKeys.

    Return the primary keys of the rows that were replaced.
    """
    dialect, ended_at = cursor.dialect, "failed_at" if table == FAILED else "completed_at"
    columns = f"seq, {dialect.payload_size}, {_HAS_OWN_ID}, msg_id, {', '.join(_COLUMNS)}"
    where = f" AND {ended_at} > %s AND (msg_id NOT LIKE %s OR {_HAS_OWN_ID})"
    sql = select_by_seq(dialect, table, f"{columns}, {ended_at}", list_seqs(seqs), where)
    rows = cursor.rows(sql, [*_OWN_ID_PARAMS, since, f"{PREFIX}%", *_OWN_ID_PARAMS])
    digests = _digests(cursor, table, [row for row in rows if row[2]])
    keys: list[list[Any]] = [
        [*values, None if is_unique(msg_id) else msg_id, digests.get(seq, ""), table == FAILED]
        for seq, _, _, msg_id, *values in rows
    ]
    moved = [row[0] for row in rows]
    hint = dialect.using("PRIMARY") if dialect.order_selects_index else ""
    if cursor.delete(table, "seq", moved, hint) < len(moved):  # An erased job must leave no key.
        raise Conflict(f"Another transaction deleted the same rows of {table}.")
    insert_rows(cursor, [_KEYS], keys)
    return moved


def _digests(cursor: Cursor, table: str, rows: Sequence[Row]) -> dict[int, str]:
    digests: dict[int, str] = {}
    for chunk in chunked_by_size(rows, itemgetter(1), max_size=_READ_BYTES):
        listed = list_seqs(row[0] for row in chunk)
        payloads = cursor.rows(select_by_seq(cursor.dialect, table, "seq, payload", listed))
        digests |= {seq: hash_arguments(payload) for seq, payload in payloads}
    return digests
