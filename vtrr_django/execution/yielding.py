"""Decide when a *slice* (one run of a resumable job) saves its state, and when it yields.

The thread of ``monitor.py`` saves the steps on its own connection, so that the job's transactions,
role and time limits cannot affect that.
"""

from __future__ import annotations

import inspect
import time
from collections.abc import Callable, Mapping
from functools import partial
from itertools import count
from typing import Any, Final, NoReturn, TypeVar

from vtrr_django.db.transactions import after_commit, open_transactions
from vtrr_django.domain.context.current_batch import OPEN_BATCH
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.context.idle_loop import without_idle_loop
from vtrr_django.domain.job.progress import Values
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.exceptions import JobStopped, JobYielded, StoreUnavailable, ValidationError
from vtrr_django.execution.context import Runnable
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.steps.hooks import Checkpoint, StepHooks
from vtrr_django.steps.records import KEPT_SLOT, Saved
from vtrr_django.steps.run import Steps
from vtrr_django.steps.saving import ResumableRun, Slices
from vtrr_django.steps.scopes import JobScope, Scope

T = TypeVar("T")

_LOST: Final = "It has lost its lease."
_TEST: Final = "A test interrupted it."
_TURN: Final = "It is another tenant's or queue's turn."
_LIMIT: Final = "It has used half of its time limit."
_PAUSED: Final = "Its task, tenant or queue is paused."
_REFUSED: Final = "It has caught an error that fails it."
_RETRY_SECONDS: Final = 0.2


def open_steps(lease: Lease, runnable: Runnable) -> Steps:
    """Return the steps of a running job, or raise ValidationError if it cannot have any."""
    if lease.steps is None:
        if (slices := lease.tracker.monitor.slices) is None:
            raise ValidationError("step", "A remote worker cannot save a job's steps.")
        if runnable.options.atomic or lease.in_transaction:
            raise ValidationError(
                "step",
                "The whole job runs in one transaction, because of atomic=True or TENANT_SCOPE, so "
                "none of its steps could be saved. Use transaction.atomic() inside each step.",
            )
        lease.steps = Slice(lease, runnable, slices).open()
    return lease.steps


def check_path(lease: Lease, runnable: Runnable) -> None:
    """Raise ValidationError if a resumed job has returned before the place where it stopped."""
    if not (runnable.options.atomic or lease.in_transaction) and lease.tracker.monitor.slices:
        steps = open_steps(lease, runnable)
        steps.check_reached(steps.state)


def _open_blocks() -> list[Callable[[Callable[[], None]], None]]:
    """Return the ``on_commit()`` of each open transaction or batch, which a yield would undo."""
    blocks: list[Any] = [partial(after_commit, alias) for alias in open_transactions()]
    if (batch := OPEN_BATCH.get()) is not None and batch.is_open:
        blocks.append(batch.on_saved.append)
    return blocks


class Slice(StepHooks):
    """Decides when one run of a resumable job saves and yields.

    It takes no lock, because a time limit can interrupt it.
    """

    saves = True

    def __init__(self, lease: Lease, runnable: Runnable, slices: Slices) -> None:
        self._lease, self._job, self._slices = lease, lease.job, slices
        self._tracker, self._monitor = lease.tracker, lease.tracker.monitor
        self._started_at = lease.started_at or 0.0
        self._length = self._tracker.config.time_slice
        limit = runnable.soft_time_limit or runnable.time_limit
        self._limit = limit if self._length is not None else None
        self._turn_began = self._first_turn_began = self._started_at
        self._not_before = 0.0
        self._reason, self._obstacles = "", set[str]()
        self.task_code = getattr(inspect.unwrap(runnable.function), "__code__", None)
        self._reported: Values | None = None

    def open(self) -> Steps:
        """Load the job's state, start saving it periodically, and return its steps."""
        job, store = self._job, self._slices.store
        has_state = STEPS_OPTION in (job.options or {})
        saved = self._call_patiently(partial(store.load, job)) if has_state else {}
        self._run = ResumableRun(
            job, Steps(self, JobScope(saved, self._tracker.config.max_result_bytes))
        )
        return self._slices.add(self._run).steps

    def _call(self, function: Callable[[], T]) -> T:
        """Call a function outside the job's transactions and ``TENANT_SCOPE``."""
        if self._monitor.enabled:
            return self._monitor.call(function)
        with without_idle_loop(), self._slices.store.outside_scope():
            return function()

    def _call_patiently(self, function: Callable[[], T]) -> T:
        """Retry a call during an outage, for up to one lease, as failing would repeat a step."""
        deadline = time.monotonic() + self._tracker.config.lease_seconds
        while True:
            try:
                return self._call(function)
            except StoreUnavailable as error:
                if time.monotonic() > deadline or not self._monitor.is_alive():
                    raise
                self._monitor.outage.failed(error)
            time.sleep(_RETRY_SECONDS)

    def _save(self) -> None:
        self._slices.save([self._run])

    def save(self) -> None:
        self._call_patiently(self._save)

    def save_keys(self, pages: Mapping[str, Saved]) -> None:
        self._call_patiently(partial(self._slices.store.save, [(self._job, pages)]))

    def load_keys(self, name: str) -> Saved | None:
        return self._call_patiently(partial(self._slices.store.load_one, self._job, name))

    def has_job_context(self) -> bool:
        return (job := CURRENT_JOB.get()) is not None and job.token == self._job.token

    def reach(self, scope: Scope, name: str) -> None:
        if (batch := OPEN_BATCH.get()) is not None and batch.is_open:
            batch.record.reach(scope, name)

    def extend_turn(self, seconds: float) -> None:
        self._turn_began += seconds
        self._first_turn_began += seconds
        self._limit = self._limit and self._limit + seconds

    def after_commit(self, callback: Callable[[], None]) -> None:
        blocks = _open_blocks()
        remaining = count(len(blocks) - 1, -1)
        for when_committed in blocks:
            when_committed(lambda: None if next(remaining) else callback())
        if not blocks:
            callback()

    def report(self, done: int, total: int | None, name: str) -> None:
        """Report ``done`` of ``total`` items of loop ``name``, unless the job reports its own."""
        if not done or self._reported in (None, self._monitor.values(self._job)):
            self._reported = done, total, name
            self._monitor.remember(self._job, self._reported)

    def check(self) -> None:
        if self._monitor.has_noticed(self._job):
            raise JobStopped
        if self._reason:
            raise JobYielded(self._reason)

    def refuse(self, error: ValidationError) -> None:
        self.refusal = self.refusal or error
        self._reason = _REFUSED  # Unlike the error, a yield ends a loop that catches Exception.

    def lose(self, problem: str) -> None:
        if self._tracker.setup.interrupts:
            self.refuse(ValidationError("step", f"The job cannot resume. {problem}"))
        self._keep_slot(problem)

    def _keep_slot(self, obstacle: str) -> None:
        """Report why the job doesn't yield, in the log and on its page in the admin."""
        if obstacle not in self._obstacles:
            self._obstacles.add(obstacle)
            self._run.steps.state.put(KEPT_SLOT, Saved(details={"problem": obstacle}))
            message = "Job %s keeps its slot, because resuming could change its result. %s"
            logger.warning(message, label(self._job), obstacle, extra=self._lease.log_extra)

    def before_work(self, point: Checkpoint) -> None:
        if self._monitor.report(self._job, None):
            raise JobStopped
        if self._run.is_lost or self._lease.lost or self._lease.overdue:
            self._yield(_LOST)
        now = time.monotonic()
        if not self._monitor.enabled and now >= self._slices.due and not open_transactions():
            self._call(self._slices.tick)
        if now < self._not_before or not (reason := self._why_yield(now)):
            return
        marked: list[Scope] = []
        try:
            if self._can_yield(point, reason) and (reason != _TURN or self._loses_turn(now)):
                marked = self._run.steps.mark_yield(point)
                self._call(self._save)  # Health checks count the wait from this save.
                if reason == _PAUSED:  # A recent stop request would wait for the end of the pause.
                    self._call(self._monitor.poll)
                self._yield(reason)
        except StoreUnavailable as error:  # It keeps its slot, so that no item repeats.
            self._not_before = now + self._monitor.outage.failed(error)
            for scope in marked:
                scope.forget_yield()

    def after_work(self, point: Checkpoint) -> None:
        if self._run.is_lost:
            self._yield(_LOST)
        if self._tracker.setup.interrupts and self._can_yield(point, _TEST):
            self._run.steps.mark_yield(point)
            self._yield(_TEST)

    def _can_yield(self, point: Checkpoint, reason: str) -> bool:
        steps = self._run.steps
        if not steps.state.has_progressed or _open_blocks() or not steps.is_idle(point.scope):
            return False
        steps.settle()
        # At its time limit, the job would run again in any case.
        obstacle = steps.obstacle(point, is_urgent=reason == _LIMIT)
        if not obstacle and (obstacle := steps.changed_item()) and not point.is_loop:
            return False  # The item's remaining steps are usually few, so this isn't reported.
        if obstacle:
            self._keep_slot(obstacle)
        return not obstacle

    def _why_yield(self, now: float) -> str:
        if self._tracker.setup.interrupts:
            return _TEST
        if self._tracker.setup.is_stopping():
            return "Its worker is shutting down."
        is_tenant_paused = self._job.partition_key in self._slices.latest.paused
        if is_tenant_paused or self._tracker.source.is_paused(self._job):
            return _PAUSED
        if self._limit and now > self._started_at + self._limit / 2:
            return _LIMIT
        return _TURN if self._has_rival_queues(now) or self._has_rivals(now) else ""

    def _has_rival_queues(self, now: float) -> bool:
        """Return whether the job has run for ``TIME_SLICE``, and another queue is owed its slot."""
        if self._length is None or now < self._first_turn_began + self._length:
            return False
        others = self._tracker.setup.other_queues
        return others is not None and others.want_slot(self._lease)

    def _has_rivals(self, now: float) -> bool:
        """Return whether the job has run for ``TIME_SLICE``, and other tenants are waiting."""
        if self._length is None or now < self._turn_began + self._length:
            return False
        slices = self._slices
        polls = [slices.latest, slices.previous] if self._monitor.enabled else [slices.latest]
        return all(one.rivals(self._job.partition_key) for one in polls)

    def _loses_turn(self, now: float) -> bool:
        slices = self._slices
        self._not_before = now + slices.interval
        if self._has_rival_queues(now) and self._call(self._give_slot_to_other_queue):
            return True
        if not self._has_rivals(now):
            return False
        ends = self._call(partial(slices.store.take_turn, self._job, now - self._started_at))
        if ends is False:
            self._turn_began = now
        return bool(ends)

    def _give_slot_to_other_queue(self) -> bool:
        others = self._tracker.setup.other_queues
        if others is None or not others.claim_slot(self._lease):
            return False
        self._slices.store.refund_weight(self._job)
        return True

    def _yield(self, reason: str) -> NoReturn:
        self._reason = self._reason or reason
        raise JobYielded(self._reason)

    def close(self, *, has_returned: bool) -> None:
        """Save the final state, unless the job completed before any state was saved."""
        run = self._run
        self._slices.running.pop(self._job.token, None)
        self.refusal = None  # Its traceback has the job's local variables.
        try:
            if run.has_saved or STEPS_OPTION in (self._job.options or {}) or not has_returned:
                self._call(self._save)
        except Exception as error:  # noqa: BLE001 - it must not change the job's outcome
            self._monitor.outage.failed(error)
