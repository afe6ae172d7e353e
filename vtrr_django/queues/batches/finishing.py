"""Finish the batches that have no pending members, and enqueue their callbacks.

Engines record most members' states as their jobs end. This module finds the rest: jobs that were
purged from Redis, or that an older release has ended.
"""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial

from django.db.models import Value
from django.db.models.functions import Coalesce

from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.db.deleting import read_chunks
from vtrr_django.db.fields import InstantField, from_microseconds
from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.batch_status import BatchStatus, callback_id
from vtrr_django.domain.turns import in_turns
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.archiving import ARCHIVE_CHUNK
from vtrr_django.engines.shared.lookups import Lookup, first_values
from vtrr_django.exceptions import (
    ConfigurationError,
    DuplicateJobError,
    ValidationError,
    count_progress,
)
from vtrr_django.models import tables
from vtrr_django.models.batches import (
    CANCELLED,
    COMPLETED,
    FAILED,
    IS_OPEN,
    MEMBER,
    PENDING,
    Batch,
    BatchHold,
    BatchMember,
)
from vtrr_django.queues.batches.callback import PAYLOAD_MARK, load_callback, without_payload
from vtrr_django.queues.batches.cancelling import CANCEL_PAGE_SIZE, cancel_members
from vtrr_django.queues.batches.deleting import BatchDeleter
from vtrr_django.queues.batches.reading import PAGE_SIZE
from vtrr_django.queues.enqueuing.base import BaseQueue, logger
from vtrr_django.queues.enqueuing.insertion import Exempt, Insertion
from vtrr_django.queues.limits.availability import unless_down

_HISTORY = {tables.RESULT: COMPLETED, tables.COMPLETED: COMPLETED, tables.FAILED: FAILED}


class Batches(BatchDeleter):
    """Reads, finishes and deletes a queue's batches. Many processes can do so at once.

    After ``seconds``, it leaves the remaining batches in ``Engine.changed_batches``.
    """

    def __init__(self, queue: BaseQueue, seconds: float = math.inf) -> None:
        super().__init__(queue)
        self._deadline = time.monotonic() + seconds

    def finish_after_commit(self, ids: Collection[str]) -> None:
        """Call :meth:`finish` once the caller's changes are visible."""
        finish = partial(self.finish, ids)
        after_commit(self.store.alias, lambda: unless_down(self.queue.engine, finish))

    def finish_changed(self) -> int:
        """Check the batches whose members this process has seen end."""
        changed = self.queue.engine.changed_batches
        ids = changed.copy()
        changed -= ids
        return self.finish(ids)

    def finish_all(self) -> int:
        """Check all of the queue's batches."""
        chunks = read_chunks(self.store, self.own_open, "cancel_requested_at")
        return sum(map(self._check, in_turns("batches", chunks)))

    def finish(self, ids: Collection[str]) -> int:
        """Check these batches. Return how many have finished now."""
        unfinished = self.batches.filter(IS_OPEN).values_list("id", "cancel_requested_at")
        pages = chunked(list(ids), PAGE_SIZE)
        return sum(self._check(self.read(unfinished.filter(id__in=page))) for page in pages)

    def _check(self, rows: Sequence[Row]) -> int:
        """Look closer only at the batches whose first or last pending member is not live."""
        ends = self.store.call(partial(_pending_ends, ids=[batch_id for batch_id, _ in rows]))
        pks = {pk for found in ends.values() for pk in found}
        members = self.store.with_retries(lambda: self.members.in_bulk(pks)).values()
        missing = {member.batch for member in self._missing(members)}
        count = 0
        for batch_id, cancelled in rows:
            if batch_id in ends and not cancelled and batch_id not in missing:
                continue
            try:
                if self._settle(batch_id, cancel=bool(cancelled)):
                    count += self._close(batch_id)
                else:
                    self.queue.engine.changed_batches.add(batch_id)
            except (ConfigurationError, ValidationError) as error:  # Other batches must go on.
                extra = {"queue": self.queue.name}
                logger.error("Could not finish batch %s: %s", batch_id, error, extra=extra)
        return count

    def _by_queue(self, members: Iterable[BatchMember]) -> dict[str, list[str]]:
        ids = defaultdict(list)
        for member in members:
            ids[member.queue].append(member.job_id)
        return ids

    def _missing(self, members: Collection[BatchMember]) -> list[BatchMember]:
        """Return the members whose jobs are not waiting or running in any store."""
        gone = {}
        for name in self._by_queue(members):
            jobs = [(one.job_id, one.store) for one in members if one.queue == name]
            try:
                gone[name] = other_stores.gone(self.queue.sibling(name).engine, jobs)
            except ConfigurationError:
                gone[name] = set()  # Only a process that has this queue can check them.
        return [member for member in members if member.job_id in gone[member.queue]]

    def _settle(self, batch_id: str, *, cancel: bool) -> bool:
        """Record the members that have ended unnoticed. Return False if time ran out."""
        if time.monotonic() > self._deadline:
            return False
        if cancel and not self._cancel(batch_id, self._deadline):
            return False
        for page in self.pages(batch_id, PENDING):
            missing = self._missing(page)
            for name, ids in self._by_queue(missing).items():
                while self.queue.sibling(name).engine.archive(ARCHIVE_CHUNK) >= ARCHIVE_CHUNK:
                    if time.monotonic() > self._deadline:
                        return False
                self.store.transact(partial(self._record, batch_id, name, ids))
            if not (missing or cancel):
                break
            if missing and time.monotonic() > self._deadline:
                return False
        return True

    def cancel(self, batch_id: str) -> None:
        """Cancel a batch, unless it has finished for good. Maintenance continues after an error."""
        self.store.lock_for_writing()
        batch = self.own.filter(id=batch_id)
        now = Value(self.store.now(), output_field=InstantField())  # A plain int is bound as int4.
        request = {"cancel_requested_at": Coalesce("cancel_requested_at", now)}
        unfinished = self.members.filter(batch=batch_id, state__in=(PENDING, FAILED))
        is_cancelled = self.store.with_retries(partial(batch.filter(IS_OPEN).update, **request))
        if not is_cancelled and self.read(unfinished[:1]):  # A repair could reopen it.
            is_cancelled = self.store.with_retries(partial(batch.update, **request))
        if is_cancelled:
            with count_progress(lambda: 1):
                self._cancel(batch_id, math.inf)
                self.finish_after_commit([batch_id])

    def _cancel(self, batch_id: str, deadline: float) -> bool:
        """Cancel the pending members. Return False if the monotonic ``deadline`` interrupts that.

        The newest come first, so that a worker never finds one whose predecessors are gone.
        """
        pending = self.in_state(batch_id, PENDING).values_list("id", "queue", "job_id", "store")
        for page in chunked(sorted(self.read(pending), reverse=True), CANCEL_PAGE_SIZE):
            count = cancel_members(self.queue, batch_id, [member[1:] for member in page])
            if count and time.monotonic() > deadline:
                return False
        return True

    def _record(self, batch_id: str, queue: str, ids: list[str], cursor: Cursor) -> None:
        # A locked row is being changed by a transaction that may stay open for long.
        where, lock = f" AND state + 0 = {PENDING}", cursor.dialect.lock_skip
        lookup = Lookup(MEMBER, "job_id", "id, job_id, store, batch", where, lock=lock)
        rows = [row for *row, batch in lookup.rows(cursor, queue, ids) if batch == batch_id]
        jobs = [(job, store_id) for _, job, store_id in rows]
        gone = other_stores.gone(self.queue.sibling(queue).engine, jobs)  # Some may be requeued.
        pks = {job: pk for pk, job, _ in rows if job in gone}
        states = dict.fromkeys(pks, CANCELLED)
        for job, failed in Lookup(tables.KEY, "id", "id, failed").rows(cursor, queue, pks):
            states[job] = FAILED if failed else COMPLETED
        for table, state in _HISTORY.items():
            states |= {job: state for (job,) in Lookup(table, "id", "id").rows(cursor, queue, pks)}
        for state in set(states.values()):
            changed = [pks[job] for job in states if states[job] == state]
            self.members.filter(id__in=changed).update(state=state)

    def _close(self, batch_id: str) -> bool:
        """Finish a batch unless it has pending members or another process is finishing it."""
        batch = self.batches.filter(IS_OPEN, id=batch_id)
        if self.read(self.in_state(batch_id, PENDING)[:1]) or not (found := self.read(batch)):
            return False
        statuses = self.statuses(batch)
        if not statuses or statuses[0].pending or self._must_wait(found[0], statuses[0]):
            return False
        [status], callback = statuses, found[0].callback_job
        other, jobs = self._callback(callback, status)
        if callback is not None and not status.failed:  # Nothing can reopen the batch.
            callback = without_payload(callback)
        insertion = Insertion(other, jobs, exempt=Exempt.SETTINGS)

        def write(cursor: Cursor) -> bool:
            if not list(batch.select_for_update(skip_locked=True).values_list("id")):
                return False
            if self.statuses(batch) != statuses:  # A member was requeued.
                self.queue.engine.changed_batches.add(batch_id)
                return False
            now = from_microseconds(cursor.now())
            batch.update(finished_at=now, store=other.engine.store_id, callback_job=callback)
            if jobs and status.run > 1:  # Requeuing a callback that has failed would now mislead.
                earlier = callback_id(batch_id, status.run - 1)
                self.failed_jobs.filter(queue=other.name, id=earlier).delete()
            # On Redis, the job exists if an earlier attempt failed to commit.
            with suppress(DuplicateJobError):
                if jobs and other.engine.known(jobs) == [None]:
                    insertion.write()
            return True

        if closed := self.store.transact(write, timeouts=slow()):
            insertion.ids = [job.id for job in jobs]
            insertion.announce()
        return closed

    def _must_wait(self, row: Batch, status: BatchStatus) -> bool:
        """Return whether a requeue holds a batch, or its previous callback has yet to end."""
        holds = BatchHold.objects.using(self.store.alias).filter(batch=row.id)
        if status.failed and self.read(holds.filter(until__gt=self.store.now())[:1]):
            return True
        return status.run > 1 and self.has_live_callback(
            row.id, status.run - 1, row.callback_job, row.store
        )

    def _callback(self, stored: str | None, status: BatchStatus) -> tuple[BaseQueue, list[NewJob]]:
        """Return the queue of a batch's callback, and its job if there is one to enqueue."""
        if stored is None or PAYLOAD_MARK not in stored:
            return self.queue, []
        only_stopped = bool(status.failed) and self.were_failures_stops(status.id)
        other, job = load_callback(self.queue, stored, status, only_stopped=only_stopped)
        return other, [job]


def _pending_ends(cursor: Cursor, ids: list[str]) -> dict[str, tuple[int, int]]:
    """Return the primary keys of each batch's first and last pending member, if it has any."""
    selects = [
        f"SELECT id FROM {MEMBER}{cursor.dialect.using('vtrr_member_state')} "  # noqa: S608
        f"WHERE batch = %s AND state = {PENDING} ORDER BY job_id {direction}"
        for direction in ("ASC", "DESC")
    ]
    rows = first_values(cursor, ids, selects)
    return {batch_id: (first, last) for batch_id, _, first, last in rows if first is not None}
