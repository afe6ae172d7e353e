"""The statements for ``JobRecord``.

A row that an open transaction has changed is skipped where possible, so that one request cannot
hold up the maintenance of every tenant.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import Count, Min, Q, QuerySet

from vtrr_django.db.cursor import MAX_KEYS, Cursor, insert_chunks, placeholders
from vtrr_django.db.dialect import Dialect
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob, OrphanedJobs
from vtrr_django.domain.job.msg_ids import duplicate_keys
from vtrr_django.domain.job.receipts import GENERATED, RecordName
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.shared import record_format
from vtrr_django.engines.shared.lookups import Lookup, first_values, list_seqs, rows_of_all
from vtrr_django.engines.shared.record_format import Record, Row
from vtrr_django.models import JobRecord, UnsentJob
from vtrr_django.models.records import CONFIRMED, LEFT, NEW, REMOVED, UNCONFIRMED
from vtrr_django.models.tables import RECORD

_NOT_REMOVED: Final = f" AND stage + 0 < {REMOVED}"
_WAS_PUSHED: Final = Q(sender=NEW) | Q(stage=CONFIRMED)
_BY_ID: Final = Lookup(RECORD, "id", ", ".join(Row._fields), _NOT_REMOVED)
_WITHOUT_PAYLOAD: Final = _BY_ID._replace(columns=_BY_ID.columns.replace("payload", "''"))
_BY_MSG_ID: Final = _BY_ID._replace(column="msg_id")

_COLUMNS: Final = ("queue", "store", "stage", "sender", "slot", *record_format.COLUMNS)

Rows = Sequence[Sequence[Any]]


class Entry(NamedTuple):
    """A row without its job's data."""

    seq: int
    id: str
    token: str
    partition_key: str
    size: int
    sender: int
    store: str

    @property
    def name(self) -> RecordName:
        return RecordName(self.id, self.token)


_ENTRY: Final = ", ".join(Entry._fields)


class NewPayload(NamedTuple):
    """A live job's changed payload."""

    id: str
    payload: str
    enqueued_at: datetime | None


def records_alias(config: QueueConfig) -> str:
    """Return the database with a queue's records. It is the default one, if we support that."""
    is_supported = connections[DEFAULT_DB_ALIAS].vendor in ("sqlite", "postgresql", "mysql")
    return DEFAULT_DB_ALIAS if is_supported else config.database


class JobRecords:
    """One queue's job records. ``address`` is the ``store_id`` of its current store."""

    def __init__(self, queue: str, config: QueueConfig, address: str | None) -> None:
        self.queue, self.address = queue, address
        self.store = Store(records_alias(config), slow())

    def of(self, partition_key: str | None, tasks: Collection[str] = ()) -> QuerySet[JobRecord]:
        """Return a query for a tenant's rows, or for all. ``tasks`` restricts it to their jobs."""
        rows = JobRecord.objects.using(self.store.alias)
        rows = rows.filter(queue=self.queue, stage__in=(UNCONFIRMED, CONFIRMED))
        if tasks:
            rows = rows.filter(task_name__in=tasks)
        return rows if partition_key is None else rows.filter(partition_key=partition_key)

    def possibly_unsent(
        self, partition_key: str | None = None, tasks: Collection[str] = (), *, with_confirmed: bool
    ) -> QuerySet[JobRecord]:
        """Like :meth:`of`, for the jobs that Redis may lack. After a loss, that can be any."""
        rows = without_repeats(self.of(partition_key, tasks))
        return rows if with_confirmed else rows.filter(stage=UNCONFIRMED)

    def removed(self, partition_key: str) -> QuerySet[JobRecord]:
        rows = JobRecord.objects.using(self.store.alias)
        return rows.filter(queue=self.queue, stage=REMOVED, partition_key=partition_key)

    def read(self, rows: QuerySet[JobRecord, Any]) -> list[Any]:
        return self.store.with_retries(lambda: list(rows.all()))

    # Saving

    def insert(
        self,
        cursor: Cursor,
        records: Iterable[Record],
        *,
        sender: int = NEW,
        beside: bool = False,
        are_new: bool = False,
    ) -> int:
        """Insert rows in order, except those whose ids are taken, and return their number.

        With ``beside``, a caller's id is never taken, because it goes beside any other row.
        ``are_new`` promises that no id is taken, which is faster.
        """
        start = self.queue, self.address, UNCONFIRMED, sender
        rows = [
            (*start, one.token if beside and one.token != GENERATED else "", *one.dump())
            for one in records
        ]
        return insert_records(cursor, rows, are_new=are_new)

    def update_payloads(self, changes: Sequence[NewPayload], tokens: Mapping[str, str]) -> None:
        """Save jobs' new payloads, and the enqueue times to which their options refer."""
        table = RECORD + self.store.dialect.using("PRIMARY")
        values = "payload = %s, size = %s, created_at = COALESCE(%s, created_at)"
        sql = f"UPDATE {table} SET {values} WHERE seq = %s"
        by_name = {RecordName(one.id, tokens[one.id]): one for one in changes}

        def write(cursor: Cursor) -> None:
            for entry in self._entries(cursor, by_name):
                _, payload, enqueued_at = by_name[entry.name]
                created_at = enqueued_at and to_microseconds(enqueued_at)
                cursor.run(sql, [payload, len(payload), created_at, entry.seq])

        self.store.lock_for_writing()
        self.store.call(write)

    def end_delays(self, ids: Sequence[str]) -> None:
        """Remove the jobs' own delays and due times."""
        self.store.lock_for_writing()
        for row in self.find(ids):
            if (details := row.details_without_delay()) is not None:
                self.store.call(partial(self.update, seqs=[row.seq], details=details))

    # Reading

    def matches(self, jobs: Sequence[NewJob]) -> list[Row]:
        """Return the rows that have these jobs' own ids or their ``msg_id`` values."""
        ids = [job.id for job in jobs if job.given_id]
        return self._rows(ids, [key for job in jobs for key in duplicate_keys(job)])

    def find(self, ids: Sequence[str], *, with_repeats: bool = False) -> list[Row]:
        """Return the rows of these jobs, and optionally the repeated requests for them."""
        return self._rows(ids, list(map(record_format.repeat_key, ids if with_repeats else ())))

    def find_without_payloads(self, ids: Iterable[str]) -> list[Row]:
        read = partial(_WITHOUT_PAYLOAD.rows, queue=self.queue, values=ids)
        return list(map(Row._make, self.store.call(read)))

    def _rows(self, ids: Sequence[str], msg_ids: Sequence[str]) -> list[Row]:
        lookups = [(_BY_ID, ids), (_BY_MSG_ID, msg_ids)]
        found = self.store.call(partial(rows_of_all, queue=self.queue, lookups=lookups))
        return sorted(set(map(Row._make, found)))

    def at(self, seqs: Sequence[int], *, with_payloads: bool = True) -> list[Row]:
        """Return the rows with these primary keys, in order."""
        columns = (_BY_ID if with_payloads else _WITHOUT_PAYLOAD).columns
        found = self.store.call(partial(_select, columns=columns, seqs=seqs))
        return [row for row in map(Row._make, found) if row.stage != REMOVED]

    def entries_at(self, seqs: Sequence[int]) -> list[Entry]:
        return list(map(Entry._make, self.store.call(partial(_select, columns=_ENTRY, seqs=seqs))))

    def names_of(self, ids: Iterable[str]) -> set[RecordName]:
        """Return the names of these jobs' rows."""
        read = partial(_BY_ID._replace(columns="id, token").rows, queue=self.queue, values=ids)
        return set(map(RecordName._make, self.store.call(read)))

    def lacking(self, names: Collection[RecordName]) -> set[RecordName]:
        """Return the names that have no row, not even that of a removed job."""
        found = self.store.call(partial(self._entries, names=set(names)))
        return set(names).difference(entry.name for entry in found)

    def _entries(self, cursor: Cursor, names: Collection[RecordName]) -> list[Entry]:
        rows = Lookup(RECORD, "id", _ENTRY).rows(cursor, self.queue, (one.id for one in names))
        return [entry for entry in map(Entry._make, rows) if entry.name in names]

    def count(self, partition_keys: Collection[str]) -> Counter[str]:
        """Count these tenants' unfinished jobs."""
        repeat = record_format.repeat_key("")
        where = (
            f" AND stage IN ({UNCONFIRMED}, {CONFIRMED})"
            f" AND (msg_id IS NULL OR SUBSTR(msg_id, 1, {len(repeat)}) <> '{repeat}')"
        )
        lookup = Lookup(RECORD, "partition_key", "partition_key, COUNT(*)", where, group=True)
        read = partial(lookup.rows, queue=self.queue, values=partition_keys)
        return Counter(dict(self.store.call(read)))

    def oldest_unconfirmed(self) -> tuple[int, int | None]:
        """Return the database's time, and when the oldest such row was created."""
        table = RECORD + self.store.dialect.hint("vtrr_record_order")
        select = f"SELECT MIN(created_at) FROM {table} WHERE queue = %s AND stage = {UNCONFIRMED}"
        [(_, now, oldest)] = self.store.call(
            partial(first_values, keys=[self.queue], selects=[select])
        )
        return int(now), oldest

    def count_left(self, rows: QuerySet[JobRecord]) -> tuple[int, int]:
        """Count the rows that wait for maintenance, and return their earliest microseconds."""
        left = rows.exclude(_WAS_PUSHED)
        found = self.store.with_retries(lambda: left.aggregate(n=Count("*"), at=Min("created_at")))
        return found["n"], to_microseconds(found["at"]) if found["n"] else 0

    def pushed_names(self, rows: QuerySet[JobRecord], limit: int) -> dict[RecordName, int]:
        """Return the microseconds at which some of the other rows were created."""
        found = self.read(rows.filter(_WAS_PUSHED).values_list("id", "token", "created_at")[:limit])
        return {RecordName(job_id, token): to_microseconds(at) for job_id, token, at in found}

    def page(
        self,
        stage: int,
        addresses: Collection[str],
        limit: int,
        after: str | None = None,
        before: int | None = None,
    ) -> list[Entry]:
        """Return the first rows at a stage, of the tenants that follow the key ``after``.

        This omits the rows that were pushed to other ``addresses``, and those of enqueues that may
        still be pushing them, because they are newer than the microseconds ``before``.
        """
        dialect, where = self.store.dialect, f"sender = {LEFT}"
        if addresses:
            is_due = "" if before is None else f" AND (sender <> {NEW} OR created_at <= {before:d})"
            where += f" OR (store IN {placeholders(addresses)}{is_due})"
        rows = self.store.read(
            f"SELECT {_ENTRY} FROM {RECORD}{dialect.using('vtrr_record_order')} "
            f"WHERE queue = %s AND stage = {stage:d} "
            f"AND partition_key {'>=' if after is None else '>'} %s AND ({where}) "
            f"ORDER BY partition_key, seq LIMIT {limit:d}",
            [self.queue, after or "", *addresses],
        )
        return list(map(Entry._make, rows))

    # Changing and deleting

    def lock(self, cursor: Cursor, seqs: Sequence[int]) -> list[int]:
        """Lock rows, and return those that exist and that no other transaction has locked."""
        if cursor.dialect.serial:
            return list(seqs)
        return [seq for (seq,) in _select(cursor, "seq", seqs, cursor.dialect.lock_skip)]

    def update(self, cursor: Cursor, seqs: Sequence[int], **values: object) -> None:
        """Change columns, except in rows that were removed meanwhile."""
        table = RECORD + cursor.dialect.using("PRIMARY")
        start = f"UPDATE {table} SET {', '.join(f'{name} = %s' for name in values)} WHERE seq"
        for chunk in chunked(seqs, 1000):
            among, params = _among(cursor, chunk)
            cursor.run(f"{start} {among}{_NOT_REMOVED}", [*values.values(), *params])

    def update_named(self, names: Collection[RecordName], **values: object) -> None:
        def write(cursor: Cursor) -> None:
            self.update(cursor, [one.seq for one in self._entries(cursor, set(names))], **values)

        self.store.call(write)

    def delete(self, cursor: Cursor, names: Collection[RecordName]) -> set[RecordName]:
        """Delete rows, and return the names of those that were locked."""
        found = {entry.seq: entry.name for entry in self._entries(cursor, set(names))}
        for seqs in chunked(self.lock(cursor, list(found)), MAX_KEYS):
            cursor.delete(RECORD, "seq", seqs)
            for seq in seqs:
                del found[seq]
        return set(found.values())

    def delete_now(self, names: Collection[RecordName]) -> None:
        if names:
            self.store.transact(partial(self.delete, names=names))


def find_orphans(store: Store, declared: Collection[str]) -> list[OrphanedJobs]:
    """Count the unsent jobs of all queues except ``declared``."""
    counts: Counter[str] = Counter()
    for rows in (JobRecord.objects.filter(stage=UNCONFIRMED, sender=LEFT), UnsentJob.objects.all()):
        others = rows.using(store.alias).exclude(queue__in=declared).values_list("queue")
        counts.update(store.with_retries(partial(dict, others.annotate(n=Count("*")))))
    place = f"the unsent jobs of database {store.alias!r}"
    return [
        OrphanedJobs(queue=name, place=place, ready=count, scheduled=0, leased=0)
        for name, count in sorted(counts.items())
    ]


def without_repeats(rows: QuerySet[JobRecord]) -> QuerySet[JobRecord]:
    """Omit the rows that are only further requests for a unique job."""
    return rows.exclude(msg_id__startswith=record_format.repeat_key(""))


def _select(cursor: Cursor, columns: str, seqs: Sequence[int], lock: str = "") -> list[Any]:
    table, found = RECORD + cursor.dialect.using("PRIMARY"), []
    for chunk in chunked(sorted(seqs), 1000):
        among, params = _among(cursor, chunk)
        sql = f"SELECT {columns} FROM {table} WHERE seq {among} ORDER BY seq{lock}"
        found += cursor.rows(sql, params)
    return found


def _among(cursor: Cursor, seqs: Sequence[int]) -> tuple[str, list[str]]:
    """Return the SQL that compares a column with these values, and its parameters."""
    listed = list_seqs(seqs)
    if cursor.dialect.serial:  # The driver would keep each long statement in its cache.
        return "IN (SELECT value FROM json_each(%s))", [f"[{listed}]"]
    return f"= ANY(ARRAY[{listed}]::bigint[])" if cursor.dialect.lateral else f"IN ({listed})", []


def insert_records(cursor: Cursor, rows: Rows, *, are_new: bool) -> int:
    """Insert rows with the database's time, in one statement if they fit. Return their number.

    This skips the rows whose keys are taken, unless ``are_new`` promises that there are none.
    """
    dialect, inserted = cursor.dialect, 0
    end = "" if are_new else dialect.ignore_conflict.format(key="queue, id, slot")
    for chunk in insert_chunks(rows, lambda row: len(row[-1])):
        as_json = len(chunk) > 1 and (dialect.json_rows or dialect.serial)
        inserted += cursor.insert(chunk, partial(_as_json if as_json else _as_values, dialect, end))
    return inserted


def _as_values(dialect: Dialect, end: str, rows: Rows) -> tuple[str, list[Any]]:
    values = ", ".join([f"({'%s, ' * len(_COLUMNS)}{dialect.clock})"] * len(rows))
    sql = f"{_start(dialect, _COLUMNS)} VALUES {values}{end}"
    return sql, [*chain(*rows), *dialect.clock_params()]


def _as_json(dialect: Dialect, end: str, rows: Rows) -> tuple[str, list[Any]]:
    """Send the values that all rows share only once. An upload's jobs differ in three columns."""
    shared, varying = {}, {}
    for name, values in zip(_COLUMNS, zip(*rows, strict=True), strict=True):
        if name != "id" and values.count(values[0]) == len(values):
            shared[name] = values[0]
        else:
            varying[name] = values
    data: list[Any] = list(zip(*varying.values(), strict=True))
    if dialect.json_rows:
        data = [dict(zip(varying, row, strict=True)) for row in data]
        columns, source = list(varying), f"json_populate_recordset(NULL::{RECORD}, %s::json)"
    else:  # Without a WHERE, SQLite would take ON CONFLICT for part of a join.
        columns = [f"json_extract(value, '$[{at}]')" for at in range(len(varying))]
        source = "json_each(%s) WHERE TRUE"
    selected = ", ".join([*["%s"] * len(shared), *columns, dialect.clock])
    sql = f"{_start(dialect, [*shared, *varying])} SELECT {selected} FROM {source}{end}"
    return sql, [*shared.values(), *dialect.clock_params(), json.dumps(data, ensure_ascii=False)]


def _start(dialect: Dialect, columns: Sequence[str]) -> str:
    return f"{dialect.insert_new} {RECORD} ({', '.join(columns)}, created_at)"
