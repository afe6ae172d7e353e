"""Move ended jobs from Redis to the history tables, and requeue or discard failed ones.

The script that ends a job adds it to an outbox stream. Each job is archived exactly once: its entry
is deleted only after its row is committed, and existing rows are skipped. Requeuing takes the same
lock and clears the job's entries first, so an old failure can't be archived again.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.turns import must_pause
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.commands import Commands, Unverified
from vtrr_django.engines.redis.records import RedisRecords
from vtrr_django.engines.shared.duplicates import ExistingJobs, find_finished, keys_in
from vtrr_django.engines.shared.history import EndedJob, History
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.exceptions import DataRejected
from vtrr_django.models.tables import COMPLETED, FAILED, KEY

ARCHIVE_CHUNK = 500

ID_RETENTION_SECONDS = 600.0
"""How long Redis keeps an ended job's id and msg_id. This must be longer than the time between an
enqueue's history lookup and its script."""

_EXPIRE_CHUNK = 1000
"""The maximum number of ids that ``trim_outbox.lua`` expires in one call."""

_LOOKUP_CHUNK = 20
"""The number of stream ranges read in one round trip, and of entries in each range."""

_TABLES = (COMPLETED, FAILED, KEY)


class Outbox:
    """The Redis streams that hold a queue's finished jobs until they move to the SQL history."""

    def __init__(
        self,
        commands: Commands,
        history: History,
        store: Store,
        records: RedisRecords,
        on_archived: Callable[[], None],
    ) -> None:
        self._records = records
        self._on_archived = on_archived
        self._commands = commands
        self._history = history
        self._store = store
        kinds = ("completed", "results", "failed")
        self._streams = {kind: commands.keys[f"outbox_{kind}"] for kind in kinds}

    def archive(self, limit: float = math.inf) -> int:
        """Move about ``limit`` finished jobs from Redis to the SQL history, and return how many.

        This does nothing inside the caller's transaction, where a rollback would lose the jobs.
        """
        if self._store.in_transaction:
            return 0
        lengths = [("XLEN", key) for key in self._streams.values()]
        *entries, ended = self._commands.read(*lengths, ("ZCARD", self._commands.keys["ended"]))
        if not (any(entries) or ended):
            return 0
        records = self._records
        verified = records.verifier.verify()  # An old snapshot's entries must not be archived.
        moved = self._move(limit) if any(entries) else 0
        if (ended or verified.record) and not records.rows.store.in_transaction:
            with suppress(Unverified):  # The next call does it.
                for _ in records.receipts.delete_ended_in_chunks(verified):
                    if limit < sys.maxsize and must_pause():  # A rebuild needs all of them deleted.
                        break
        if moved:
            self._on_archived()
        return moved

    def _move(self, limit: float) -> int:
        moved, expired, more = 0, 0, True
        while more and moved < limit:
            try:
                copied = self._store.transact(self._copy)
            except DataRejected:
                copied = self._store.transact(partial(self._copy, reduce=True))
            for kind, entry_ids in copied.items():
                expired = self._commands.run("trim_outbox", kind, ID_RETENTION_SECONDS, *entry_ids)
                moved += len(entry_ids)
            # Stop after a partial chunk, or a busy queue would cost a transaction for each job.
            more = any(len(entry_ids) == ARCHIVE_CHUNK for entry_ids in copied.values())
        has_more = int(expired) == _EXPIRE_CHUNK
        while has_more and not must_pause():
            has_more = self.expire_ids()
        return moved

    def drain(self) -> Iterator[None]:
        """Move all finished jobs from Redis to the SQL history, and yield between the chunks."""
        lengths = self._commands.read(*(("XLEN", key) for key in self._streams.values()))
        for number in range(math.ceil(max(lengths) / ARCHIVE_CHUNK)):
            if number:
                yield
            self.archive(1)
        # Another process may have read the same entries, and not yet committed their rows.
        self._store.transact(self._lock)

    def _lock(self, cursor: Cursor) -> None:
        """Lock the queue's row, which serializes archiving, requeuing and discarding."""
        current_period(cursor, self._commands.queue, cursor.dialect.lock_wait)

    def _copy(self, cursor: Cursor, *, reduce: bool = False) -> dict[str, list[bytes]]:
        """Copy a chunk of each stream to SQL; return entry ids. ``reduce`` drops oversized data."""
        self._lock(cursor)
        copied = {}
        for kind, key in self._streams.items():
            if entries := self._commands.call("XRANGE", key, "-", "+", "COUNT", ARCHIVE_CHUNK):
                jobs = [codec.decode_entry(fields) for _, fields in entries]
                jobs.sort(key=lambda job: job.ended_at)
                latest = self._records.rebuilder.not_archived(
                    list({job.id: job for job in jobs}.values())
                )
                self._history.drop_earlier_failures(cursor, latest, self._commands.store_id)
                self._history.record(cursor, latest, reduce=reduce)
                copied[kind] = [entry_id for entry_id, _ in entries]
        return copied

    def expire_ids(self) -> bool:
        """Delete a chunk of the ended jobs' old ids and msg_ids. Return whether more may remain."""
        expired = self._commands.run("trim_outbox", "completed", ID_RETENTION_SECONDS)
        return int(expired) == _EXPIRE_CHUNK

    def existing(
        self, jobs: Sequence[NewJob], ended: Mapping[str, str], *, rerun: bool = False
    ) -> ExistingJobs:
        """Return the ended jobs that have these jobs' ids or msg_ids.

        ``ended`` maps the ids of all matches that are still in Redis to the times of their stream
        entries. With ``rerun``, jobs match only by msg_id.
        """
        if not jobs or (rerun and all(job.msg_id is None for job in jobs)):
            return ExistingJobs()
        unarchived = self.unarchived(ended)
        queue = self._commands.queue
        # Read without a transaction, which would need SQLite's write lock.
        known = ExistingJobs()
        if any(keys_in(COMPLETED, jobs, rerun).values()):  # Unique jobs work without the database.
            known = self._store.call(lambda at: find_finished(at, queue, jobs, rerun))
        rows = [(j.id, j.msg_id, j.partition_key, j.task_name, j.payload) for j in unarchived]
        known.add(rows, msg_ids_only=rerun)
        return known

    def kept(self, ended: Mapping[str, str]) -> set[str]:
        """Return the ids of those finished jobs whose history or keys still exist."""
        ids = {job.id for job in self.unarchived(ended)}
        for table in _TABLES:
            rows = self._store.call(partial(self._history.find, table=table, ids=sorted(ended)))
            ids.update(job_id for _, job_id in rows)
        return ids

    def unarchived(self, ended: Mapping[str, str]) -> list[EndedJob]:
        """Return the jobs of ``ended``, a map of ids to entry times, that are still in Redis.

        Call this before querying the history, or a job that is being archived could be missed.
        """
        timestamps = sorted(
            {str(round(float(seconds) * 1000)) for seconds in ended.values() if seconds}
        )
        ranges = [
            (key, timestamp, timestamp)
            for timestamp in timestamps
            for key in self._streams.values()
        ]
        found = []
        while ranges:
            chunk, ranges = ranges[:_LOOKUP_CHUNK], ranges[_LOOKUP_CHUNK:]
            commands = (("XRANGE", *bounds, "COUNT", _LOOKUP_CHUNK) for bounds in chunk)
            replies = self._commands.read(*commands)
            for (key, _, timestamp), entries in zip(chunk, replies, strict=True):
                found += [codec.decode_entry(fields) for _, fields in entries]
                if len(entries) == _LOOKUP_CHUNK:
                    ranges.append((key, f"({codec.text(entries[-1][0])}", timestamp))
        return [job for job in found if job.id in ended]

    def scan_completed(self, job_id: str) -> list[EndedJob]:
        """Return a job's runs that completed without a result and are still in Redis, by a scan."""
        jobs = (codec.decode_entry(fields) for _, fields in self._entries("completed"))
        return [job for job in jobs if job.id == job_id]

    def _entries(self, kind: str) -> Iterator[tuple[Any, Any]]:
        key, start = self._streams[kind], "-"
        while entries := self._commands.call("XRANGE", key, start, "+", "COUNT", ARCHIVE_CHUNK):
            yield from entries
            if len(entries) < ARCHIVE_CHUNK:
                return  # On a busy queue, there would always be more.
            start = f"({codec.text(entries[-1][0])}"

    def requeue(
        self, ids: Sequence[str], store: Callable[[Sequence[NewJob]], list[NewJob]]
    ) -> list[NewJob]:
        """Enqueue failed jobs with ``store``, and return those that it has stored.

        After a crash before the commit, a job is both enqueued and failed. Its failed row is
        deleted by the next requeue or when the job ends.
        """
        requeued: dict[str, NewJob] = {}

        def work(cursor: Cursor) -> None:
            self._lock(cursor)
            failed = self._history.lock_failed(cursor, ids)
            failed = self._history.reopen(cursor, failed, self._commands.store_id)
            # If the transaction is retried, the jobs from earlier attempts are still in Redis.
            jobs = [job for job in self._reconcile(cursor, failed) if job.id not in requeued]
            requeued.update((job.id, job) for job in store(jobs))
            self._history.delete_failed(cursor, failed)

        self.archive()
        self._store.transact(work)
        return list(requeued.values())

    def discard(self, ids: Sequence[str]) -> list[str]:
        """Delete failed jobs, including those still in Redis, and return their ids.

        Redis may remember the ids, but rejects a duplicate only while the history has the job.
        """

        def work(cursor: Cursor) -> list[str]:
            self._lock(cursor)
            failed = self._history.lock_failed(cursor, ids, runnable=False)
            # Before the outbox is read, because a running job may fail again in between.
            live = self.live_ids([job.id for job in failed.values()])
            jobs = self._reconcile(cursor, failed)
            self._history.delete_failed(cursor, failed)
            return [job.id for job in jobs if job.id not in live]

        self.archive()
        return self._store.transact(work)

    def live_ids(self, ids: Sequence[str]) -> set[str]:
        find = partial(self._commands.run_once, "find_jobs", guarded=False)
        return {
            codec.text(row[2])
            for chunk in chunked(ids, codec.CHUNK_JOBS)
            for row in find(*(f"i{job_id}" for job_id in chunk))
            if codec.text(row[1]) == "live"
        }

    def _reconcile(self, cursor: Cursor, failed: dict[int, NewJob]) -> list[NewJob]:
        """Delete the Redis stream entries of ``failed``, jobs that are already in the SQL history.

        Return those jobs, except any whose entry is for a newer failure. That entry is kept.
        """
        seqs = {job.id: seq for seq, job in failed.items()}
        archived = []
        for entry_id, fields in self._entries("failed") if failed else ():
            job = codec.decode_entry(fields)
            if job.id not in seqs:
                continue
            if self._history.failed_before(cursor, seqs[job.id], job):
                del seqs[job.id]
            else:
                archived.append(entry_id)
        for entry_ids in chunked(archived, ARCHIVE_CHUNK):
            self._commands.run("trim_outbox", "failed", ID_RETENTION_SECONDS, *entry_ids)
        return [failed[seq] for seq in seqs.values()]
