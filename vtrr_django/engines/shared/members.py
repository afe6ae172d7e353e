"""Record how the members of batches end. Each change is idempotent."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from django.db.models.functions import Coalesce

from vtrr_django.db.bulk_insert import Table
from vtrr_django.db.cursor import MAX_KEYS, Cursor, Row
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.batch_status import (
    BATCH_MARK,
    batch_of_callback,
    callback_id,
)
from vtrr_django.domain.job.merging import Change
from vtrr_django.engines.shared.lookups import Lookup, list_seqs
from vtrr_django.models import tables
from vtrr_django.models.batches import (
    BATCH,
    BEING_DELETED,
    CANCELLED,
    COMPLETED,
    FAILED,
    IS_OPEN,
    MEMBER,
    PENDING,
    REOPENED,
    Batch,
)

MAX_CHANGED = 10_000
"""Caps the set of changed batches, which only shrinks in a process that runs maintenance."""

NEW_MEMBERS = Table(
    MEMBER,
    ("queue", "job_id", "batch", "state", "store", "same_tenant", "task_name"),
    key="queue, job_id, batch",
)

# "state + 0" keeps the planner from using the other index.
_SET_STATE = f"UPDATE {MEMBER} SET state = %s WHERE queue = %s AND job_id = %s AND state + 0"
_PENDING_BATCHES = Lookup(MEMBER, "job_id", "batch", f" AND state + 0 = {PENDING}")
_FAILED_MEMBERS = Lookup(MEMBER, "job_id", "id, job_id, batch", f" AND state + 0 = {FAILED}")
_BATCHES = Lookup(MEMBER, "job_id", "job_id, batch")


def _absorbed_members(changes: Sequence[Change]) -> dict[str, str]:
    """Map the ids of batch members deleted as duplicates to the ids of the jobs that remain."""
    pairs = ((job, change.job) for change in changes for job in change.absorbs)
    return {job.id: target.id for job, target in pairs if BATCH_MARK in job.payload}


@dataclass
class Members:
    """Updates one queue's batch members in database ``alias``. Adds batch ids to ``changed``."""

    queue: str
    alias: str
    changed: set[str]

    def record(self, cursor: Cursor, jobs: Iterable[tuple[str, list[str], bool]]) -> None:
        """Record that jobs ended, given (job id, batch ids, whether it failed) for each."""
        rows, changed = [], set()
        for job_id, batches, failed in jobs:
            if batches == [batch_of_callback(job_id)]:
                self._finish_after_callback(cursor, job_id)
            else:
                rows.append((FAILED if failed else COMPLETED, self.queue, job_id))
                changed.update(batches)
        if rows:  # A failed member may have been requeued.
            cursor.run_each(f"{_SET_STATE} IN ({PENDING}, {FAILED})", rows)
            self.report(changed)

    def _finish_after_callback(self, cursor: Cursor, job_id: str) -> None:
        """On Redis, the process that enqueued a callback may have died before its commit."""
        if (batch_id := batch_of_callback(job_id)) == job_id:
            sql = f"UPDATE {BATCH} SET finished_at = COALESCE(finished_at, %s) WHERE id = %s"
            cursor.run(sql, [cursor.now(), job_id])
            return
        batch = Batch.objects.using(self.alias).filter(IS_OPEN, id=batch_id)
        for run in batch.values_list("run", flat=True):
            if job_id == callback_id(batch_id, run or 1):
                batch.filter(run=run).update(finished_at=cursor.now())

    def reopen(
        self, cursor: Cursor, jobs: Iterable[tuple[str, str, list[str]]], store_id: str | None
    ) -> set[str]:
        """Make failed members pending, given (job id, tenant, batch ids) for each job.

        This reopens their batches, unless those were cancelled. Return the ids of the members whose
        batches were all cancelled.
        """
        by_id = {job_id: (key, names) for job_id, key, names in jobs}
        if not (failed := _FAILED_MEMBERS.rows(cursor, self.queue, by_id)):
            return set()
        # The lock keeps a batch from finishing or being cancelled meanwhile.
        rows = Batch.objects.using(self.alias)
        locked = rows.select_for_update().order_by("id").defer("callback_job")
        batches = {one.id: one for one in locked.filter(id__in={row[2] for row in failed})}
        cancelled, kept, reopened, pks = set(), set(), set(), []
        for pk, job_id, batch_id in _FAILED_MEMBERS.rows(cursor, self.queue, by_id):
            batch, (key, names) = batches.get(batch_id), by_id[job_id]
            if batch is None or batch.run == BEING_DELETED:
                continue
            if batch_id not in names and self._reuses_the_id(cursor, job_id, key, batch):
                continue
            if batch.cancel_requested_at:
                cancelled.add(job_id)
            else:
                kept.add(job_id)
                reopened.add(batch_id)
                pks.append(pk)
        for chunk in chunked(sorted(pks), MAX_KEYS):
            cursor.run(
                f"UPDATE {MEMBER}{cursor.dialect.using('PRIMARY')} "
                f"SET state = {PENDING}, store = %s WHERE id IN ({list_seqs(chunk)})",
                [store_id],
            )
        finished = rows.filter(id__in=reopened).exclude(IS_OPEN)
        finished.update(finished_at=REOPENED, run=Coalesce("run", 1) + 1)
        return cancelled - kept

    def _reuses_the_id(self, cursor: Cursor, job_id: str, key: str, batch: Batch) -> bool:
        """Tell a job with a discarded member's id from a failed one that a call has duplicated."""
        if key != batch.partition_key:
            return True
        if batch.finished_at is None:
            return False
        sql = f"SELECT 1 FROM {tables.FAILED} WHERE queue = %s AND id = %s AND created_at > %s"
        ended = Store(self.alias).adapt_time(to_microseconds(batch.finished_at))
        return bool(cursor.rows(sql, [self.queue, job_id, ended]))

    def move(self, cursor: Cursor, changes: Sequence[Change]) -> None:
        """Replace batch members that were deleted as duplicates with the jobs that absorb them."""
        self.replace(cursor, _absorbed_members(changes))

    def replace(self, cursor: Cursor, targets: Mapping[str, str]) -> None:
        """Replace members with other jobs, given by their ids."""
        rows = self._lock(cursor, targets)
        present = set(self.batches_of(cursor, targets.values()))
        moved, repeated = [], []
        for pk, job_id, batch, state in rows:
            if (targets[job_id], batch) not in present:
                present.add((targets[job_id], batch))
                moved.append((targets[job_id], pk))
            elif state == PENDING:
                repeated.append(pk)
        cursor.run_each(f"UPDATE {MEMBER} SET job_id = %s WHERE id = %s", moved)
        cursor.delete(MEMBER, "id", repeated)

    def batches_of(self, cursor: Cursor, ids: Iterable[str]) -> list[Row]:
        """Return a (job id, batch id) for each membership of these jobs."""
        return _BATCHES.rows(cursor, self.queue, ids)

    def lock_absorbed(self, cursor: Cursor, changes: Sequence[Change]) -> None:
        self._lock(cursor, _absorbed_members(changes))

    def _lock(self, cursor: Cursor, ids: Iterable[str]) -> list[Row]:
        rows = Lookup(MEMBER, "job_id", "id, job_id, batch, state", lock=cursor.dialect.lock_wait)
        return rows.rows(cursor, self.queue, ids)

    def remove(self, cursor: Cursor, ids: Sequence[str]) -> None:
        """Mark the members with these job ids as cancelled, after their jobs were deleted."""
        if ids:
            self.report({batch for (batch,) in _PENDING_BATCHES.rows(cursor, self.queue, ids)})
            rows = [(CANCELLED, self.queue, job_id) for job_id in ids]
            cursor.run_each(f"{_SET_STATE} = {PENDING}", rows)

    def report(self, batches: set[str]) -> None:
        """Have the next maintenance check these batches."""
        if len(self.changed) < MAX_CHANGED:
            self.changed.update(batches)
            # Another thread may check these batches before the commit.
            after_commit(self.alias, lambda: self.changed.update(batches))
