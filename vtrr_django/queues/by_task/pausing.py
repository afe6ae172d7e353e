"""Pause and resume a task, and finish that work during maintenance."""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from vtrr_django.domain import integrations
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.task_pauses import NO_PAUSES, TaskPauses
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, count_progress
from vtrr_django.queues.by_task.names import is_paused, names_of
from vtrr_django.queues.by_task.pages import PAGE_SIZE, pages
from vtrr_django.queues.by_task.setting_aside import TURN_SECONDS, set_aside
from vtrr_django.queues.enqueuing.base import BaseQueue

SWEEP_SECONDS: Final = 5.0
"""How long a pause searches the ready jobs for its task's. Workers set aside the rest."""

_MAX_ATTEMPTS: Final = 100


class _Pass(NamedTuple):
    """A resume's progress through the set-aside jobs, and whether it found any to restore."""

    pauses: TaskPauses = NO_PAUSES
    after: str | None = None
    has_found: bool = False


class TaskPauser:
    """Pauses and resumes one queue's tasks. Several threads and processes can do so at once."""

    def __init__(self, queue: BaseQueue) -> None:
        self._queue = queue
        self._pass = _Pass()
        self._swept_to: str | None = None

    def check(self, name: str) -> None:
        """Raise ConfigurationError if a pause would not stop this task."""
        queue = self._queue
        if queue.holds_for and integrations.fair_tasks().stays_in_broker(queue, name):
            raise ConfigurationError(
                f"Task {name} cannot be paused, because make_fair() leaves it in Celery's broker."
            )

    def pause(self, name: str) -> None:
        self._change(lambda old: old._replace(names=tuple(sorted({*old.names, name}))))
        with count_progress(lambda: 1):
            self._sweep(None, SWEEP_SECONDS)

    def resume(self, name: str, seconds: float = math.inf) -> None:
        """End a pause, and restore its jobs for up to ``seconds``. Maintenance does the rest."""
        self._queue.require_celery()
        own = names_of(self._queue, name)

        def without_task(old: TaskPauses) -> TaskPauses:
            names = tuple(one for one in old.names if one not in own)
            return old if names == old.names else TaskPauses(names, secrets.token_hex(8))

        self._change(without_task)
        with count_progress(lambda: 1):
            if self._restore(seconds):
                self._queue.limits.record_resume(None)

    def maintain(self, seconds: float) -> tuple[int, bool]:
        """Continue a resume, and set aside the jobs that workers haven't reached.

        Return how many jobs became ready, and whether a resume is unfinished. This makes no query
        unless the engine has seen a pause.
        """
        engine = self._queue.engine
        if engine.last_pauses == NO_PAUSES:
            return 0, False
        count = self._restore(seconds)
        if engine.last_pauses.names:
            self._swept_to = self._sweep(self._swept_to, TURN_SECONDS)
        return count, bool(engine.last_pauses.resume_id)

    def _change(self, change: Callable[[TaskPauses], TaskPauses]) -> None:
        engine = self._queue.engine
        for _ in range(_MAX_ATTEMPTS):
            engine.verify()
            old = engine.task_pauses()
            if change(old) == old:
                return
            engine.replace_task_pauses(old, change(old))
        raise StoreUnavailable(f"The paused tasks of queue {engine.name} keep changing.")

    def _sweep(self, after: str | None, seconds: float) -> str | None:
        """Set aside the ready jobs after a cursor. Return the next one if time has run out."""
        deadline = time.monotonic() + seconds
        for page in pages(self._queue.engine, State.READY, after=after):
            set_aside(self._queue, page.jobs)
            if time.monotonic() > deadline:
                return page.next
        return None

    def _restore(self, seconds: float) -> int:
        """Make the jobs of resumed tasks ready, oldest first, and return their number."""
        engine, count, deadline = self._queue.engine, 0, time.monotonic() + seconds
        while (pauses := engine.task_pauses()).resume_id and time.monotonic() < deadline:
            count += self._restore_page(pauses)
        return count

    def _restore_page(self, pauses: TaskPauses) -> int:
        """Restore one page of jobs. End the resume once a whole pass has found none."""
        queue, engine, last = self._queue, self._queue.engine, self._pass
        if last.pauses != pauses or last.after is None:
            last = _Pass(pauses, engine.set_aside_cursor)
        page = engine.jobs(State.SCHEDULED, after=last.after, limit=PAGE_SIZE)
        ids = [job.id for job in page.jobs if not is_paused(queue, pauses, job.task_name)]
        count = len(engine.restore(ids)) if ids else 0
        self._pass = _Pass(pauses, page.next, last.has_found or bool(ids))
        if count and (dispatcher := queue.dispatcher) is not None:
            dispatcher.dispatch(count)
        if page.next is None and not (last.has_found or ids):
            engine.replace_task_pauses(pauses, pauses._replace(resume_id=""))
        return count
