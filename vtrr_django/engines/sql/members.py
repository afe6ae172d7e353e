"""Record how the members of batches end. Each change can be repeated."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.transactions import after_commit
from vtrr_django.engines.sql.lookups import Lookup
from vtrr_django.models.batches import BATCH, CANCELLED, COMPLETED, FAILED, MEMBER, PENDING

MAX_CHANGED = 10_000
"""This limits memory in a process that does no maintenance."""

# "state + 0" keeps the planner from using the other index.
_SET_STATE = f"UPDATE {MEMBER} SET state = %s WHERE queue = %s AND job_id = %s AND state + 0"
_PENDING_BATCHES = Lookup(MEMBER, "job_id", "batch", f" AND state + 0 = {PENDING}")


@dataclass
class Members:
    """One queue's jobs that belong to batches. See :attr:`Engine.changed_batches`."""

    queue: str
    alias: str
    changed: set[str]

    def record(self, cursor: Cursor, jobs: Iterable[tuple[str, str, bool]]) -> None:
        """Record ended jobs, given the id and batch of each and whether it failed."""
        rows, batches = [], set()
        for job_id, batch, failed in jobs:
            if batch == job_id:
                # On Redis, the process that enqueued this callback may have died before its commit.
                sql = f"UPDATE {BATCH} SET finished_at = COALESCE(finished_at, %s) WHERE id = %s"
                cursor.run(sql, [cursor.now(), batch])
            else:
                rows.append((FAILED if failed else COMPLETED, self.queue, job_id))
                batches.add(batch)
        if rows:  # A failed member may have been requeued.
            cursor.run_each(f"{_SET_STATE} IN ({PENDING}, {FAILED})", rows)
            self._report(batches)

    def remove(self, cursor: Cursor, ids: Sequence[str]) -> None:
        """Record that waiting jobs were deleted."""
        if ids:
            self._report({batch for (batch,) in _PENDING_BATCHES.rows(cursor, self.queue, ids)})
            rows = [(CANCELLED, self.queue, job_id) for job_id in ids]
            cursor.run_each(f"{_SET_STATE} = {PENDING}", rows)

    def _report(self, batches: set[str]) -> None:
        if len(self.changed) < MAX_CHANGED:
            self.changed.update(batches)
            # Another thread may check these batches before the commit.
            after_commit(self.alias, lambda: self.changed.update(batches))
