"""The table of unsent jobs, which is always in the default database.

A process claims rows for a limited time before it sends or removes their jobs. It therefore holds
no lock while it waits for Redis, which on SQLite would stop every other write.

An unsent job's lock request and batch memberships are saved with it. They name ``UNSENT_STORE``
until its row is deleted, so that no worker takes the job for one that has ended.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Sequence
from datetime import datetime
from functools import partial
from itertools import chain, takewhile
from typing import Any, Final, NamedTuple

from django.db import DEFAULT_DB_ALIAS
from django.db.models import Count, F, Min, Q, QuerySet

from vtrr_django.db.cursor import MAX_KEYS, Cursor, insert_chunks
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob, OrphanedJobs
from vtrr_django.domain.job.msg_ids import duplicate_keys
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.shared.duplicates import ExistingJobs
from vtrr_django.engines.shared.lookups import Lookup, list_seqs
from vtrr_django.models import UnsentJob
from vtrr_django.models.batches import MEMBER
from vtrr_django.models.tables import LOCK, UNSENT

CLAIM_SECONDS: Final = 15
"""How long a claim lasts, in addition to a millisecond for each job."""

OVERDUE_SECONDS: Final = 30

_COLUMNS: Final = ("job_id", "task_name", "payload", "partition_key", "msg_id")
_DETAILS: Final = [name for name in NewJob._fields[1:] if name not in _COLUMNS]
_IS_ORIGINAL: Final = Q(id=F("job_id"))
_INSERTED: Final = ("queue", "claim", "id", *_COLUMNS, "details")
_LOADED: Final = ("id", *_COLUMNS, "details", "created_at")


class Unsent(NamedTuple):
    """A row. ``id`` is what the enqueue returned."""

    id: str
    job: NewJob
    enqueued_at: datetime

    @property
    def partition_key(self) -> str:
        return self.job.partition_key

    @property
    def is_original(self) -> bool:
        """Whether it is a job of its own, and not just another request for a unique job."""
        return self.id == self.job.id


class Candidate(NamedTuple):
    """An unsent job that a sender may choose. ``is_free`` is whether it can be claimed."""

    seq: int
    partition_key: str
    size: int
    is_free: bool


class Overdue(NamedTuple):
    """The number of jobs that have been unsent for too long, and the age of the oldest."""

    jobs: int
    seconds: float


class UnsentRows:
    """One queue's unsent jobs."""

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self.store = Store(DEFAULT_DB_ALIAS, slow())

    def of(self, partition_key: str | None, tasks: Collection[str] = ()) -> QuerySet[UnsentJob]:
        """Return a query for a tenant's rows, or for all. ``tasks`` restricts it to their jobs."""
        rows = UnsentJob.objects.using(self.store.alias).filter(queue=self.queue)
        if tasks:
            rows = rows.filter(task_name__in=tasks)
        return rows if partition_key is None else rows.filter(partition_key=partition_key)

    def read(self, rows: QuerySet[UnsentJob, Any]) -> list[Any]:
        return self.store.with_retries(lambda: list(rows.all()))

    # Saving

    def insert(self, cursor: Cursor, claim: str, unsent: Sequence[Unsent]) -> None:
        """Insert the jobs of one enqueue, in order."""
        rows = [(self.queue, claim, one.id, *_dump(one.job)) for one in unsent]
        payload = _INSERTED.index("payload")
        for chunk in insert_chunks(rows, lambda row: len(str(row[payload]))):
            _insert(cursor, chunk)

    # Reading

    def matches(self, jobs: Sequence[NewJob]) -> list[str | None]:
        """Return the id of the unsent job that has each job's id or ``msg_id``, or None.

        Raises:
            DuplicateJobError: A different job has one of the ids.
        """
        existing = ExistingJobs()
        for page in chunked(jobs, MAX_KEYS):
            ids = Q(id__in=[job.id for job in page if job.given_id])
            msg_ids = Q(msg_id__in=[key for job in page for key in duplicate_keys(job)])
            columns = ("id", "msg_id", "partition_key", "task_name", "payload")
            existing.add(self._by_key((ids | msg_ids) & _IS_ORIGINAL, columns))
        return list(map(existing.match, jobs))

    def find(self, ids: Sequence[str]) -> list[Unsent]:
        """Return the jobs with these ids."""
        pages = (Q(id__in=page) & _IS_ORIGINAL for page in chunked(ids, MAX_KEYS))
        return [_load(row) for page in pages for row in self._by_key(page, _LOADED)]

    def seqs_of(self, ids: Sequence[str]) -> list[int]:
        """Return the rows of these jobs, and those that repeat them."""
        pages = (Q(id__in=page) for page in chunked(ids, MAX_KEYS))
        return [seq for page in pages for (seq,) in self._by_key(page, ["seq"])]

    def _by_key(self, condition: Q, columns: Sequence[str]) -> list[Sequence[Any]]:
        """Read the queue's rows. With its name in the query, PostgreSQL might scan all of them."""
        rows = UnsentJob.objects.using(self.store.alias).filter(condition)
        found = self.read(rows.values_list("queue", *columns))
        return [values for queue, *values in found if queue == self.queue]

    def count(self, partition_keys: Collection[str]) -> dict[str, int]:
        """Count the jobs of those tenants that have any."""
        columns, where = "partition_key, COUNT(*)", " AND id = job_id"
        lookup = Lookup(UNSENT, "partition_key", columns, where, group=True)
        return dict(self.store.call(partial(lookup.rows, queue=self.queue, values=partition_keys)))

    def overdue(self) -> Overdue:
        """Count the old jobs. One from a long transaction doesn't count while it is being sent."""
        now = self.store.now()
        rows = self.of(None).filter(_IS_ORIGINAL, created_at__lt=now - OVERDUE_SECONDS * SECOND)
        rows = rows.filter(Q(claimed_until=None) | Q(claimed_until__lte=now))
        found = self.store.with_retries(lambda: rows.aggregate(n=Count("*"), at=Min("created_at")))
        age = from_microseconds(now) - found["at"] if found["n"] else None
        return Overdue(found["n"], age.total_seconds() if age else 0.0)

    def candidates(self, after: str | None, limit: int, grace: float) -> list[Candidate]:
        """Return the first rows of the tenants that follow the key ``after``, in order.

        A new row is not free for ``grace`` seconds, in which its own process will probably send it.
        """

        def read(cursor: Cursor) -> list[Candidate]:
            dialect = cursor.dialect
            rows = cursor.rows(
                f"SELECT seq, partition_key, {dialect.payload_size}, "
                f"COALESCE(claimed_until, created_at + {round(grace * SECOND)}) <= {dialect.clock} "
                f"FROM {UNSENT}{dialect.using('vtrr_unsent_order')} "
                f"WHERE queue = %s AND partition_key {'>=' if after is None else '>'} %s "
                f"ORDER BY partition_key, seq LIMIT {limit:d}",
                [*dialect.clock_params(), self.queue, after or ""],
            )
            return list(map(Candidate._make, rows))

        return self.store.call(read)

    def claimed(self, claim: str) -> list[Unsent]:
        """Return the jobs of a claim, in order."""
        rows = UnsentJob.objects.using(self.store.alias).filter(claim=claim)
        return [
            _load(values) for _, *values in sorted(self.read(rows.values_list("seq", *_LOADED)))
        ]

    def claimed_ids(self, claim: str) -> dict[str, str]:
        """Map the ids of a claim's jobs to those that their enqueues have returned."""
        rows = UnsentJob.objects.using(self.store.alias).filter(claim=claim)
        return dict(self.read(rows.values_list("job_id", "id")))

    # Claiming

    def claim_own(self, claim: str, count: int) -> int:
        """Claim the jobs that the caller has just saved, and return how many it still has."""

        def write(cursor: Cursor) -> int:
            until = _expiry(cursor, count)
            sql = f"UPDATE {_by_claim(cursor)} SET claimed_until = {until} WHERE claim = %s"
            return cursor.run(sql, [*cursor.dialect.clock_params(), claim])

        return self.store.call(write)

    def claim(self, claim: str, runs: Sequence[Sequence[int]], *, force: bool = False) -> list[int]:
        """Claim each run of rows up to the first that is taken, and return those rows.

        A row is taken if it has a current claim, which ``force`` ignores, or if it is locked, as by
        an open transaction that has cancelled it.
        """

        def write(cursor: Cursor) -> list[int]:
            dialect, now = cursor.dialect, cursor.dialect.clock_params()
            table = UNSENT + dialect.using("PRIMARY")
            rows = cursor.rows(
                f"SELECT seq, COALESCE(claimed_until, 0) <= {dialect.clock} FROM {table} "
                f"WHERE seq IN ({list_seqs(chain(*runs))}){dialect.lock_skip}",
                now,
            )
            free = {seq for seq, has_no_claim in rows if has_no_claim or force}
            if seqs := [seq for run in runs for seq in takewhile(free.__contains__, run)]:
                cursor.run(
                    f"UPDATE {table} SET claim = %s, claimed_until = {_expiry(cursor, len(seqs))} "
                    f"WHERE seq IN ({list_seqs(seqs)})",
                    [claim, *now],
                )
            return seqs

        return self.store.transact(write, durable=False)

    def release(self, claim: str) -> None:
        """Let any process send the jobs of a claim."""

        def write(cursor: Cursor) -> None:
            sql = f"UPDATE {_by_claim(cursor)} SET claimed_until = 0 WHERE claim = %s"
            cursor.run(sql, [claim])

        self.store.call(write)

    # Deleting

    def delete(self, cursor: Cursor, claim: str) -> None:
        """Delete the rows of a claim."""
        target = f" {UNSENT}" if cursor.dialect.hints else ""  # MySQL needs this form for a hint.
        cursor.run(f"DELETE{target} FROM {_by_claim(cursor)} WHERE claim = %s", [claim])

    def hand_over(self, cursor: Cursor, ids: Collection[str], store_id: str | None) -> None:
        """Assign these jobs' lock requests and batch memberships to a store."""
        for table, column, key in ((LOCK, "id", "seq"), (MEMBER, "job_id", "id")):
            lookup = Lookup(table, column, key, f" AND store = '{UNSENT_STORE}'")
            keys = sorted(value for (value,) in lookup.rows(cursor, self.queue, ids))
            for chunk in chunked(keys, MAX_KEYS):
                cursor.run(
                    f"UPDATE {table}{cursor.dialect.using('PRIMARY')} SET store = %s "
                    f"WHERE {key} IN ({list_seqs(chunk)})",
                    [store_id],
                )


def find_orphans(store: Store, declared: Collection[str]) -> list[OrphanedJobs]:
    """Count the unsent jobs of all queues except ``declared``."""
    rows = UnsentJob.objects.using(store.alias).exclude(queue__in=declared)
    counts = rows.values_list("queue").annotate(n=Count("*")).order_by("queue")
    place = f"the unsent jobs of database {store.alias!r}"
    return [
        OrphanedJobs(queue=name, place=place, ready=count, scheduled=0, leased=0)
        for name, count in store.with_retries(lambda: list(counts.all()))
    ]


def _insert(cursor: Cursor, rows: Sequence[Sequence[Any]]) -> None:
    """Insert rows with the database's time, in the way that is fastest there."""
    dialect, columns = cursor.dialect, ", ".join(_INSERTED)
    start = f"INSERT INTO {UNSENT} ({columns}, created_at)"
    values = f"({'%s, ' * len(_INSERTED)}{dialect.clock})"

    def statement(rows: Sequence[Sequence[Any]]) -> tuple[str, list[Any]]:
        return f"{start} VALUES {', '.join([values] * len(rows))}", list(chain(*rows))

    if dialect.json_rows:
        objects = [dict(zip(_INSERTED, row, strict=True)) for row in rows]
        source = f"json_populate_recordset(NULL::{UNSENT}, %s::json)"
        sql = f"{start} SELECT {columns}, {dialect.clock} FROM {source}"
        cursor.run(sql, [json.dumps(objects, ensure_ascii=False)])
    elif dialect.serial:
        now = dialect.clock_params()
        cursor.run_each(f"{start} VALUES {values}", [(*row, *now) for row in rows])
    else:
        cursor.insert(rows, statement)


def _by_claim(cursor: Cursor) -> str:
    return UNSENT + cursor.dialect.using("vtrr_unsent_claim")


def _expiry(cursor: Cursor, jobs: int) -> str:
    return f"{cursor.dialect.clock} + {CLAIM_SECONDS * SECOND + jobs * 1000:d}"


def _dump(job: NewJob) -> tuple[object, ...]:
    """Return the values of ``_COLUMNS``, and the details that differ from their defaults."""
    defaults = NewJob._field_defaults
    details = {name: value for name in _DETAILS if (value := getattr(job, name)) != defaults[name]}
    text = json.dumps(details, default=datetime.isoformat) if details else "{}"
    return job.id, job.task_name, job.payload, job.partition_key, job.msg_id, text


def _load(row: Sequence[Any]) -> Unsent:
    returned_id, job_id, task_name, payload, key, msg_id, text, created_at = row
    details = json.loads(text)
    if "due_at" in details:
        details["due_at"] = datetime.fromisoformat(details["due_at"])
    job = NewJob(job_id, task_name, payload, key, msg_id=msg_id, **details)
    return Unsent(returned_id, job, created_at)
