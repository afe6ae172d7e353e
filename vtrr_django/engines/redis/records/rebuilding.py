"""Prepare the records for a rebuild, and keep them complete beside processes that write none.

``reopen.lua`` empties the queue, and its stages follow: "settings" restores those, "history" saves
what only Redis had, "records" marks every record as lost, and in "jobs" the sender restores them.

If the database has lost data instead, Redis keeps its jobs, and the first stage is "receipts". It
lets maintenance record those that the database no longer has. "records" and "jobs" follow.

Repairing each combination of lost keys instead would need its own rules.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.receipts import FENCE_SECONDS, GENERATED, RecordName
from vtrr_django.domain.job.task_pauses import SET_ASIDE_SECONDS
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.domain.values import check_job_id, check_partition_key, check_task_name
from vtrr_django.engines.redis import codec, inspect
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.records.leases import SavedLeases
from vtrr_django.engines.redis.records.receipts import CHUNK, Receipts
from vtrr_django.engines.redis.records.verifying import Verified, Verifier
from vtrr_django.engines.shared.history import EndedJob
from vtrr_django.engines.shared.record_format import Record
from vtrr_django.engines.shared.records import JobRecords
from vtrr_django.exceptions import DataRejected, ValidationError
from vtrr_django.models.records import CONFIRMED, LOST, UNCONFIRMED

_TURN_SECONDS: Final = 5
_LOST_CHUNK: Final = 1000


class Rebuilder:
    """Does the steps of one queue's rebuild that don't send jobs."""

    def __init__(
        self,
        commands: Commands,
        rows: JobRecords,
        verifier: Verifier,
        receipts: Receipts,
        leases: SavedLeases,
    ) -> None:
        self._commands, self._rows, self._leases = commands, rows, leases
        self._verifier, self._receipts = verifier, receipts
        self._receipts_cursor = self._jobs_cursor = 0

    def take_turn(self, name: str, sent: int = 0, *, last: bool = False) -> bool:
        """Return whether no other process is sending jobs. ``sent`` counts for a rebuild's log."""
        return bool(self._commands.run("take_turn", name, 0 if last else _TURN_SECONDS, sent))

    def prepare(
        self, verified: Verified, archive: Callable[[], object], deadline: float
    ) -> Iterator[None]:
        """Do the stages before "jobs", and yield after each chunk.

        After the monotonic ``deadline``, leave the rest of "records" for the next call. The other
        stages scan Redis, and a cursor would not survive its restart.
        """
        if verified.stage == "history":
            archive()
            cursor = 0
            while cursor := self._save_unrecorded(cursor, old=True):
                yield
            self._commands.run("next_stage", verified.rebuild, "history", "records")
        if verified.stage == "receipts":
            yield from self._drop_receipts_without_records()
            self._commands.run("next_stage", verified.rebuild, "receipts", "records")
        if verified.record is not None:
            if self._verifier.raise_epoch(verified.record) is None:
                return
            while page := self._rows.page(CONFIRMED, verified.addresses, _LOST_CHUNK):
                update = partial(self._rows.update, stage=UNCONFIRMED, sender=LOST)
                self._rows.store.transact(partial(update, seqs=[entry.seq for entry in page]))
                yield
                if len(page) == _LOST_CHUNK and time.monotonic() > deadline:
                    return
            self._commands.run("next_stage", verified.rebuild, "records", "jobs")

    def _drop_receipts_without_records(self) -> Iterator[None]:
        receipts = inspect.read_hash(self._commands, "receipts")
        for names in chunked(list(map(RecordName._make, receipts.items())), CHUNK):
            self._commands.run("drop_receipts", *map(" ".join, self._rows.lacking(names)))
            yield

    def finish(self, verified: Verified) -> int | None:
        """End a rebuild. Return how many jobs it restored, unless another process has ended it."""
        if (record := verified.record) is None or verified.is_for_backup:
            roll_call: Sequence[object] = 0, 0
        elif verified.has_only_restarted:
            roll_call = record.silence, 0
        else:
            roll_call = record.silence, record.leases_since, *chain(*self._leases.read(record))
        count = self._commands.run("end_rebuild", verified.rebuild, *roll_call)
        return None if count is None else int(count)

    def not_archived(self, jobs: Sequence[EndedJob]) -> Sequence[EndedJob]:
        """Omit the entries of an old snapshot's outbox that have been archived since.

        They may have been discarded, requeued or erased afterwards.
        """
        key = self._commands.keys["old_receipts"]
        if not (self._verifier.is_on and self._commands.call("EXISTS", key)):
            return jobs
        ids = [job.id for job in jobs]
        tokens, names = self._commands.call("HMGET", key, *ids), self._rows.names_of(ids)
        return [
            job
            for job, token in zip(jobs, tokens, strict=True)
            if token is None or RecordName(job.id, codec.text(token)) in names
        ]

    def sweep(self, deadline: float) -> bool:
        """Catch up with the jobs that other processes have added or ended without their records.

        Those are older releases, and enqueues during an outage of the database. Return whether the
        monotonic ``deadline`` has interrupted that.
        """
        has_scanned_receipts = has_scanned_jobs = False
        while time.monotonic() < deadline:
            cursor, differs = self._commands.run(
                "sweep_receipts", self._receipts_cursor, FENCE_SECONDS
            )
            self._receipts_cursor = int(cursor)
            if self._verifier.is_on and not has_scanned_jobs:
                self._jobs_cursor = self._save_unrecorded(self._jobs_cursor, old=False)
            has_scanned_receipts |= not self._receipts_cursor
            has_scanned_jobs |= not self._jobs_cursor
            if not int(differs) or (has_scanned_receipts and has_scanned_jobs):
                return False
        return True

    def _save_unrecorded(self, cursor: int, *, old: bool) -> int:
        """Save records for a chunk of the jobs that have none, and return the next cursor."""
        cursor, *found = self._commands.run(
            "read_unrecorded", cursor, secrets.token_hex(8), int(old)
        )
        jobs = [job for fields in found if (job := _decode(fields))]
        recorded = {name.id for name in self._rows.names_of(job.id for job in jobs)} if jobs else ()
        jobs = [job for job in jobs if job.id not in recorded]
        try:
            self._save(jobs, old)
        except DataRejected:
            for job in jobs:
                try:
                    self._save([job], old)
                except DataRejected as error:  # It must not keep the others from being restored.
                    self._verifier.on_left_undone(error)
        return int(cursor)

    def _save(self, jobs: Sequence[NewJob], old: bool) -> None:
        if jobs and old:
            records = [Record(job.id, job) for job in jobs]
            insert = partial(self._rows.insert, records=records, sender=LOST, beside=True)
            self._rows.store.transact(insert, timeouts=slow())
        else:
            self._receipts.save_pushed(jobs)


def _decode(fields: Sequence[Any]) -> NewJob | None:
    """Decode a job from ``read_unrecorded.lua``. Return None if it could never run."""
    job_id, token, task, meta, details, due = map(codec.text, fields)
    task_name, payload = codec.split_task(task)
    try:
        key, weight, priority, created, _ = codec.read_meta(meta)
        check_job_id(job_id, "id")
        check_task_name(task_name, "task_name")
        check_partition_key(key, "partition_key", required=False)
    except (ValueError, ValidationError):
        return None
    deliveries, parent_id, msg_id = codec.read_details(details)
    is_delayed = due and float(due) < SET_ASIDE_SECONDS
    return NewJob(
        *(job_id, task_name, payload, key, weight, priority),
        due_at=from_microseconds(round(float(due) * SECOND)) if is_delayed else None,
        msg_id=msg_id,
        parent_id=parent_id,
        given_id=token != GENERATED,
        delivery_count=deliveries,
        receipt=token,
        enqueued_at=from_microseconds(created) if created else None,
    )
