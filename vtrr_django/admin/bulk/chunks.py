"""Process a bulk action in chunks.

The cursor moves after a chunk is done, and every action is idempotent, so a crash or an outage
only repeats one chunk. A lock keeps the counts exact when several requests continue one action. If
a slow request loses that lock, both count the jobs they changed and the cursor still moves once.
"""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Mapping
from datetime import timedelta
from functools import partial
from typing import Final

from vtrr_django.admin.bulk import progress
from vtrr_django.admin.bulk.actions import ACTIONS, REQUEUE, skip_reason
from vtrr_django.admin.history_queries import all_rows
from vtrr_django.admin.rendering import translate_db_errors
from vtrr_django.admin.search import Selection
from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.exceptions import DuplicateJobError, ValidationError, VTRRError
from vtrr_django.models import BulkAction, FailedJob
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.requeue import Requeue

CHUNK_SIZE: Final = 250
REQUEST_SECONDS: Final = 1.0
MAX_ROWS_SCANNED: Final = 20_000
LOCK_TIMEOUT: Final = 5.0
POLL_INTERVAL: Final = 0.1
MAX_ATTEMPTS: Final = 5


def advance(run: BulkAction) -> None:
    """Process chunks for ``REQUEST_SECONDS``. If this raises, the progress so far is saved."""
    token = secrets.token_hex(4)

    def acquire() -> None:
        if run.running and not _is_locked(run):
            run.locked_by = token

    def release() -> None:
        if run.locked_by == token:
            run.locked_by = ""

    _wait_for_lock(run)
    progress.update(run, acquire)
    deadline = time.monotonic() + REQUEST_SECONDS
    try:
        while run.running and run.locked_by == token:
            _Chunk(run).process()
            if time.monotonic() >= deadline:
                break
    finally:
        progress.update(run, release)
    _release_batches(run)


def stop(run: BulkAction) -> None:
    """Stop an action, and wait until its current chunk has been counted."""

    def mark_stopped() -> None:
        if run.running:
            run.state = BulkAction.STOPPED

    progress.update(run, mark_stopped)
    _wait_for_lock(run)
    _release_batches(run)


def _release_batches(run: BulkAction) -> None:
    if not run.running and run.action == REQUEUE.name:
        Requeue(run.key).end(filter(None, map(declared_queues().get, run.selected)))


def _is_locked(run: BulkAction) -> bool:
    if not run.locked_by:
        return False
    idle: timedelta = from_microseconds(progress.store_of(run).now()) - run.updated_at
    return idle.total_seconds() < LOCK_TIMEOUT


def _wait_for_lock(run: BulkAction) -> None:
    """Wait until the lock is free, or until its holder has made progress worth reporting."""
    cursor, deadline = run.cursor, time.monotonic() + REQUEST_SECONDS
    while _is_locked(run) and (run.cursor == cursor or time.monotonic() < deadline):
        time.sleep(POLL_INTERVAL)
        progress.reload(run)


class _Chunk:
    """The next jobs after an action's cursor."""

    def __init__(self, run: BulkAction) -> None:
        self.run = run
        self.action = ACTIONS[run.action]
        self.selection = Selection.from_json(run.selection)
        self.table = all_rows(FailedJob, self.selection.database)
        self.start, self.end = run.cursor, run.last_seq
        self.done: Counter[str] = Counter()
        self.skipped: Counter[str] = Counter()
        self.visited = self.errors = 0
        self.without_callback: set[str] = set()

    def process(self) -> None:
        complete = False
        try:
            with translate_db_errors(self.table.db):
                for name, jobs in self._fetch().items():
                    if name in self.run.excluded or skip_reason(name, self.table.db):
                        self.skipped[name] = len(jobs)
                    else:
                        self._process_queue(declared_queues()[name], jobs)
            complete = True
        finally:
            progress.update(self.run, partial(self._record, complete=complete))

    def _fetch(self) -> dict[str, dict[str, int]]:
        """Return ``{queue: {job ID: seq}}``, oldest first, and set where the chunk ends."""
        remaining = self.table.filter(seq__gt=self.start, seq__lte=self.end)
        first = remaining.order_by("seq").values_list("seq", flat=True).first()
        if first is None:
            return {}
        self.end = min(self.end, first + MAX_ROWS_SCANNED)
        rows = self.selection.rows(FailedJob).filter(seq__range=(first, self.end)).order_by("seq")
        jobs: dict[str, dict[str, int]] = {}
        for seq, queue, job_id in rows.values_list("seq", "queue", "id")[:CHUNK_SIZE]:
            jobs.setdefault(queue, {})[job_id] = seq
            self.visited += 1
        if self.visited == CHUNK_SIZE:
            self.end = seq
        return jobs

    def _process_queue(self, queue: Queue, jobs: Mapping[str, int]) -> None:
        """Apply the action, and retry the jobs that another process has locked."""
        pending = list(jobs)
        for _ in range(MAX_ATTEMPTS):
            invalid = self._apply(queue, pending)
            self.errors += len(invalid)
            if self.action.keeps_jobs or self.done[queue.name] == len(jobs):
                return
            seqs = [jobs[job_id] for job_id in pending if job_id not in invalid]
            rows = self.table.filter(seq__in=seqs).order_by("seq")
            pending = list(rows.values_list("id", flat=True))
            if not pending:
                return
            time.sleep(POLL_INTERVAL)
        self.errors += len(pending)

    def _apply(self, queue: Queue, ids: list[str]) -> list[str]:
        """Apply the action. Return the IDs of invalid jobs, which are isolated by bisection."""
        try:
            affected = self.action.apply(queue, ids, self.run)
        except VTRRError as error:
            self.done[queue.name] += error.done
            if not isinstance(error, ValidationError | DuplicateJobError):
                raise
            half = len(ids) // 2
            return self._apply(queue, ids[:half]) + self._apply(queue, ids[half:]) if half else ids
        self.done[queue.name] += len(affected)
        if isinstance(affected, Requeued):
            self.without_callback |= affected.without_callback
        return []

    def _record(self, *, complete: bool) -> None:
        run = self.run
        moves_cursor = complete and run.cursor == self.start
        # Repeating a chunk reports the same copies again, so they only count with the cursor.
        if moves_cursor or not self.action.keeps_jobs:
            run.done = Counter(run.done) + self.done
        if self.without_callback:
            run.without_callback = sorted(self.without_callback.union(run.without_callback or ()))
        if moves_cursor:
            run.cursor = self.end
            run.visited += self.visited
            run.errors += self.errors
            run.skipped = Counter(run.skipped) + self.skipped
            if run.running and run.cursor >= run.last_seq:
                run.state = BulkAction.DONE
