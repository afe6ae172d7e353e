"""Track what an attempt enqueues, to decide whether its job can wait for room and run again."""

from __future__ import annotations

import time
import zlib
from collections import Counter
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.other_transactions import CommitWait
from vtrr_django.domain.context.current_batch import OpenBatch
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.batch_status import batch_of_callback
from vtrr_django.domain.job.room import RoomRequest, request_in
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.exceptions import QuotaExceeded
from vtrr_django.steps.scopes import Scope, entered_scope

ENQUEUED: Final[ContextVar[Enqueued | None]] = ContextVar("vtrr_enqueued", default=None)

CANNOT_WAIT: Final = (
    "The job cannot wait for room, because it has already enqueued jobs that it would enqueue "
    "again. Enqueue them all in one call or one batch block, or give each a msg_id that is the "
    "same in every attempt."
)


@dataclass(slots=True, eq=False)
class _Calls:
    """Consecutive enqueues in the same step or item, transaction and ``with batch()`` block.

    ``last_id`` is a checksum of the last job's id if all jobs have keys, or else 0.
    """

    scope: Scope | None
    commit: CommitWait | None
    block: OpenBatch | None
    last_id: int
    is_saved: bool

    def mark_saved(self) -> None:
        self.is_saved = True

    @property
    def is_skipped(self) -> bool:
        """Whether a later run skips these calls, because their step or item has finished."""
        return self.scope is not None and any(one.is_finished for one in self.scope.chain)

    @property
    def is_stored(self) -> bool:
        return self.is_saved and not (self.commit and self.commit.is_rolled_back)


class Enqueued:
    """The enqueues of one attempt. ``commit`` arguments are their open transactions, if any."""

    def __init__(self, job: LeasedJob) -> None:
        self._job, self._earlier = job, request_in(job.options)
        self._missing_id = self._earlier.last_id if self._earlier else 0
        self._calls: dict[_Calls, None] = {}
        self._last: _Calls | None = None
        self._commit: CommitWait | None = None
        self._uncommitted: list[tuple[CommitWait, Counter[tuple[str, str]]]] = []
        self._refused: dict[tuple[object, ...], int] = {}

    def transaction(self, others: Sequence[BaseDatabaseWrapper], alias: str) -> CommitWait | None:
        """Return what follows the transactions on ``others`` and ``alias``, if any is open."""
        commit = self._commit
        if commit is None or not commit.is_current(others, alias):
            self._commit = commit = CommitWait(others, alias, lambda: None)
        return commit if commit.has_transactions else None

    def add(
        self,
        jobs: Sequence[NewJob],
        ids: Sequence[str],
        commit: CommitWait | None = None,
        block: OpenBatch | None = None,
        *,
        reruns_ids: bool = False,
    ) -> None:
        """Record a call that has returned ``ids``. ``reruns_ids`` is ``RERUN_FINISHED_IDS``."""
        if block is None:
            has_keys = all(
                not is_unique(job.msg_id) if job.msg_id else job.given_id and not reruns_ids
                for job in jobs
            )
        else:  # A member's extend_batch() returns the earlier ids, unless the arguments differ.
            has_keys = block.id == self._job.batch_id != batch_of_callback(self._job.id)
        last_id = _checksum(ids[-1]) if has_keys else 0
        if self._missing_id and self._missing_id in map(_checksum, ids):
            self._missing_id = 0
        calls = _Calls(entered_scope(), commit, block, last_id, is_saved=block is None)
        if last := self._last:
            is_same = (last.scope, last.commit, last.block) == (calls.scope, commit, block)
            if is_same:
                last.last_id = last.last_id and last_id
                return
            if last.is_skipped:  # A loop can have millions of items.
                self._calls.pop(last, None)
        self._calls[calls], self._last = None, calls
        if block is not None:
            block.on_saved.append(calls.mark_saved)

    def reserve(self, queue: str, counts: Mapping[str, int], commit: CommitWait) -> None:
        """Record the room that an open transaction has used in each tenant's backlog."""
        if not self._uncommitted or self._uncommitted[-1][0] is not commit:
            earlier = [one for one in self._uncommitted[-1:] if one[0].is_waiting]
            self._uncommitted[-1:] = [*earlier, (commit, Counter())]
        self._uncommitted[-1][1].update({(queue, key): count for key, count in counts.items()})

    def refuse(self, error: QuotaExceeded) -> None:
        """Record a refusal. After a rollback, the transaction's earlier jobs need room too."""
        backlog = error.queue, error.partition_key
        own = sum(counts[backlog] for commit, counts in self._uncommitted if commit.is_waiting)
        self._refused[error.args] = error.requested + min(own, error.count)

    def needed(self, error: QuotaExceeded) -> int:
        """Return the number of jobs that must fit in the backlog at once."""
        return self._refused.get(error.args, error.requested)

    def request(self, error: QuotaExceeded, *, has_progressed: bool) -> RoomRequest | None:
        """Return what the job must wait for, or None if another run might duplicate jobs.

        ``has_progressed`` is whether this attempt has finished a step or an item.
        """
        stored = [one for one in self._calls.copy() if one.is_stored]
        repeated = [one.last_id for one in stored if not one.is_skipped]
        # A thread without the job's context variables may have enqueued anything.
        if error.args not in self._refused or not all(repeated):
            return None
        last_id, since = next(reversed(repeated), 0), time.time()
        if (earlier := self._earlier) is not None and not has_progressed:
            if last_id and self._missing_id:
                return None  # Its keys are random, or the history has forgotten them.
            last_id, since = last_id or earlier.last_id, earlier.since
        return RoomRequest(error.queue, error.partition_key, self.needed(error), since, last_id)


def _checksum(job_id: str) -> int:
    return zlib.crc32(job_id.encode()) + 1


def refused(error: QuotaExceeded) -> QuotaExceeded:
    """Record that a call of the running job is about to raise this error, and return it."""
    if (enqueued := ENQUEUED.get()) is not None:
        enqueued.refuse(error)
    return error
