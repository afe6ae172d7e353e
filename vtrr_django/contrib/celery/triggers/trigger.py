"""Handle a trigger: lease a job, run it, save its outcome and send the next trigger."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import Any, Final, NoReturn

from celery import signals
from celery.exceptions import Ignore
from celery.exceptions import Retry as CeleryRetry

from vtrr_django.contrib.celery import pool
from vtrr_django.contrib.celery.failures import safe_exception, short_exception, substitute
from vtrr_django.contrib.celery.gate import Gate, Slot, gate, longest_wait
from vtrr_django.contrib.celery.internals import is_terminating
from vtrr_django.contrib.celery.prefork_gate import PreforkGate
from vtrr_django.contrib.celery.triggers import greenlets
from vtrr_django.contrib.celery.triggers.consumer import Consumer, get_consumer
from vtrr_django.contrib.celery.triggers.crashes import (
    crashed_prefix,
    end_lost_leases,
    token_prefix,
)
from vtrr_django.contrib.celery.triggers.dispatch import TriggerSender
from vtrr_django.contrib.celery.triggers.drain import DRAIN, Drain, copy_request
from vtrr_django.contrib.celery.triggers.retry import postpone_message, resume_lease
from vtrr_django.contrib.celery.triggers.runner import RUNNING, TASK, CeleryAttempt
from vtrr_django.contrib.celery.triggers.shared import call_hooks, switch_task
from vtrr_django.contrib.celery.triggers.wakeups import wakeup_of
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.job.refusals import ASYNC_IN_GREENLET
from vtrr_django.exceptions import Retry
from vtrr_django.execution import error_text
from vtrr_django.execution.connections.hooks import (
    borrowed_connections,
    callers_sessions,
    sessions_of,
)
from vtrr_django.execution.database_wait import DatabaseDown
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import LONGEST_PAUSE
from vtrr_django.execution.shutdown_marks import ShutdownMarks

GATE_SECONDS: Final = 1.0
"""How long a message waits for a suspect before it goes back to the broker."""


def run_trigger(task: Any, retried: Mapping[str, Any] | None) -> None:
    """Run the job from a retry message, or the next job."""
    eager = bool(task.request.is_eager)
    consumer = get_consumer(task.vtrr_queue)
    if not eager:  # An eager trigger runs in its caller's thread and leaves no threads behind.
        consumer.start()
    if pool.is_prefork():
        pool.soft_limit.install()
    slot, pool_gate = Slot(), None if eager else _pool_gate()
    drain = None if eager or task.request.called_directly else DRAIN.get()
    signal_state = pool.soft_limit.enter(0.0 if drain is None else drain.elapsed)
    tokens = TASK.set(task), RUNNING.set(None), DRAIN.set(None)  # The job may call a trigger.
    try:
        with ExitStack() as stack:
            if eager:
                stack.enter_context(borrowed_connections())
                stack.callback(consumer.call_back, eager=True)
            stack.enter_context(callers_sessions())
            _Trigger(consumer, task, drain, pool_gate, slot).run(retried)
    finally:
        if pool_gate is not None:
            pool_gate.leave(slot)
        TASK.reset(tokens[0])
        RUNNING.reset(tokens[1])
        DRAIN.reset(tokens[2])
        pool.soft_limit.leave(signal_state)


def _pool_gate() -> Gate | PreforkGate | None:
    if not pool.is_prefork():
        return gate
    return None if pool.shared_file is None else PreforkGate(pool.shared_file)


class _Trigger:
    def __init__(
        self,
        consumer: Consumer,
        task: Any,
        drain: Drain | None,
        gate: Gate | PreforkGate | None,
        slot: Slot,
    ) -> None:
        self._consumer = consumer
        self._tracker = consumer.tracker
        self._sender: TriggerSender = task.vtrr_queue.dispatcher
        self._task = task
        self._shared: bool = task.is_shared_trigger
        self._runner = consumer.shared_runner if self._shared else consumer.runner
        self._eager = bool(task.request.is_eager)
        self._drain = drain
        self._gate, self._slot = gate, slot
        self._clean_request = copy_request(vars(task.request)) if self._eager else None

    def run(self, retried: Mapping[str, Any] | None) -> None:
        lease = self._first_lease(retried)
        if lease is None:
            raise Ignore
        try:
            while lease is not None:
                RUNNING.set(None)
                task = self._sender.task_of(lease.job, self._task.app) or self._task
                if not self._shared and retried is None and not self._can_run(task, lease):
                    foreign, lease = lease, None
                    self._release(foreign)
                with self._switch_to(task, lease):
                    if self._gate is None or self._gate.admit(self._slot, lease, self._max_wait):
                        self._runner.run(lease)
                    attempt, outcome = RUNNING.get(), lease.outcome
                    goes_on = self._can_go_on(outcome)
                    finished, lease = lease, None
                    lease = self._finish(finished, attempt, goes_on=goes_on)
                    outcome = finished.outcome  # It failed if the store rejected its result.
                    if self._shared and attempt is not None:
                        with sessions_of(finished.job.partition_key):
                            call_hooks(attempt, outcome, _report_to_celery)
                if lease is None and outcome is not None and self._eager:
                    lease = self._lease()  # An immediate retry has only just become ready.
                self._free_locals(attempt, is_last=lease is None)
        except BaseException:
            if lease is not None:  # Otherwise it would be renewed until the process exits.
                self._abandon(lease)
            raise
        finally:
            # Other jobs may be waiting, whatever happened to this one.
            if not self._eager and (self._drain is None or self._drain.needs_successor):
                self._consumer.send_next()
        _report_to_celery(attempt, outcome)

    def _free_locals(self, attempt: CeleryAttempt | None, *, is_last: bool) -> None:
        """Free a job's variables. Those of the last job must first reach Celery's hooks."""
        if attempt is None or self._eager:  # An eager job's exception may reach a debugger.
            return
        if is_last:
            self._task.request.vtrr_free_locals = attempt.free_locals
        else:
            attempt.free_locals()

    def _handle_crashes(self) -> None:
        """End a crashed process's leases, and make it possible to find this one's."""
        if pool.is_prefork():
            self._tracker.prefix = token_prefix(self._task.request.id, os.getpid())
        if not (prefix := crashed_prefix(self._task.request)):
            return
        try:
            self._tracker.hooks.before_store()
            end_lost_leases(self._task.vtrr_queue, prefix)
        except Exception as error:  # noqa: BLE001 - the leases expire instead
            self._tracker.outage.failed(error)

    def _can_run(self, task: Any, lease: Lease) -> bool:
        """Return whether the hooks and time limits of this trigger's task are right for a job."""
        return lease.job.metadata is None and task.name == self._task.name

    def _abandon(self, lease: Lease) -> None:
        if lease.outcome is None:
            self._tracker.drop(lease, "died")
        self._finish(lease, None, goes_on=False)

    def _switch_to(self, task: Any, lease: Lease) -> AbstractContextManager[None]:
        switches = self._shared and task is not self._task
        return switch_task(self._task, task, lease.job) if switches else nullcontext()

    def _release(self, lease: Lease) -> NoReturn:
        """Leave another task's job to the next trigger, which will be able to run it.

        Celery would apply the hooks and time limits of this trigger's task to it.
        """
        lease.outcome = lease.release_outcome()
        self._finish(lease, None, goes_on=False)
        if self._eager:
            self._sender.dispatch(1)
        raise Ignore

    def _first_lease(self, retried: Mapping[str, Any] | None) -> Lease | None:
        later = self._drain if self._drain is not None and self._drain.elapsed else None
        if not (self._eager or later):
            self._handle_crashes()
        if self._gate is not None and not self._gate.enter(self._slot):
            self._pass_on(self._gate, retried)
            return None
        if later is not None:
            lease = later.next_lease(self._lease)
            return lease and self._prepare_request([lease])
        if retried is None:
            is_wakeup, lease = wakeup_of(self._task.request) is not None, self._lease()
            if is_wakeup and lease is not None:  # This job may take long.
                self._sender.pass_on_wakeup()
            return lease
        if self._tracker.waits_for_database:
            postpone_message(self._task, self._tracker, retried, LONGEST_PAUSE)
            return None
        return resume_lease(self._task, self._tracker, retried)

    def _pass_on(self, gate: Gate | PreforkGate, retried: Mapping[str, Any] | None) -> None:
        """Return this message to the broker, because a suspect has the worker to itself.

        Waiting until it ends would keep the trigger from other workers, and this thread from other
        Celery tasks. In a greenlet pool, it would also use up the next job's time limit.
        """
        if retried is not None:
            postpone_message(self._task, self._tracker, retried, GATE_SECONDS)
            return
        try:
            gate.wait_until_open(GATE_SECONDS)
        finally:
            self._consumer.send_next()

    def _max_wait(self) -> float:
        return longest_wait(pool.get_time_limits(self._task)[0])

    def _lease(self) -> Lease | None:
        try:
            leases = self._tracker.finish_and_lease([], 1, stale=True)
        except DatabaseDown as error:
            pause = self._consumer.postponing.pause_after(error)
        except Exception as error:  # noqa: BLE001 - a later trigger tries again
            pause = self._tracker.outage.failed(error)
        else:
            self._tracker.outage.recovered()
            return self._prepare_request(leases)
        # An eager trigger would ignore the pause and loop forever.
        if not (pause is None or self._eager or self._sender.send_later(pause)):
            self._consumer.maintenance.resend_triggers()
        return None

    def _prepare_request(self, leases: list[Lease]) -> Lease | None:
        """Return the new lease, if any, and remove the previous job's data from the request."""
        if not leases:
            return None
        request = self._task.request
        if self._clean_request is not None:
            vars(request).clear()
            vars(request).update(copy_request(self._clean_request))
        request.retries = leases[0].job.delivery_count
        return leases[0]

    def _can_go_on(self, outcome: Outcome | None) -> bool:
        """Return whether this trigger may run another job. An eager one has no successor."""
        if self._drain is None:
            return self._eager
        if outcome is None or outcome.kind is OutcomeKind.RELEASE:
            return False
        is_closed = self._gate is not None and self._gate.is_closed
        return not (is_closed or pool.is_shutting_down() or self._tracker.waits_for_database)

    def _finish(
        self, lease: Lease, attempt: CeleryAttempt | None, *, goes_on: bool
    ) -> Lease | None:
        """Save a job's outcome, and return an eager trigger's next job. A drain keeps its own."""
        outcome = lease.outcome
        if outcome is None:
            if lease.dropped_as == "died":
                runtime = time.monotonic() - lease.received_at
                if is_terminating() and pool.was_signaled_with_worker(self._task, runtime):
                    ShutdownMarks(self._tracker).update(lease)
                self._sender.send_after_crash()
            return None
        leases = []
        try:
            if self._drain is None:
                leases = self._tracker.finish_and_lease([lease], 1 if goes_on else 0)
            else:
                self._drain.finish(lease, TASK.get(), may_go_on=goes_on)
        except Exception as error:  # noqa: BLE001 - the renewer saves the outcome later
            self._tracker.outage.failed(error)
            self._consumer.renewer.wake()
        if (
            outcome.kind is OutcomeKind.RETRY
            and attempt is not None
            and attempt.needs_timed_trigger
        ):
            # Unlike wake(), this also covers long delays, so the retry doesn't wait for a reclaim.
            self._sender.send_later(outcome.delay + 0.01)  # The store may round the due time up.
        elif outcome.reason == ASYNC_IN_GREENLET:
            greenlets.send_triggers(self._sender, outcome.delay)
        elif outcome.kind in (OutcomeKind.SNOOZE, OutcomeKind.RETRY):
            self._sender.wake(outcome.delay)
        return self._prepare_request(leases)


def _on_postrun(task: Any, retval: object = None, **kwargs: object) -> None:
    if free_locals := vars(task.request).pop("vtrr_free_locals", None):
        free_locals(retval)


signals.task_postrun.connect(_on_postrun, weak=False)


def _report_to_celery(attempt: CeleryAttempt | None, outcome: Outcome | None) -> None:
    """Raise the last job's exception, or ``Retry``. Raise ``Ignore`` if there is no result."""
    raised = None if attempt is None else attempt.raised
    if outcome is None:
        if raised is None or attempt is None or attempt.reclaimed:
            raise Ignore  # The job finished after its hard time limit, or was reclaimed.
        if isinstance(raised, CeleryRetry):
            if error_text.is_huge(raised):
                raise raised from None  # Celery would send the whole chain to its main process.
            raise raised
        if pool.is_prefork():
            raise short_exception(raised) if isinstance(raised, Exception) else raised
        # In other pools, SystemExit and the like would stop the whole worker.
        raise substitute(raised)
    match outcome.kind:
        case OutcomeKind.ACK:
            return
        case OutcomeKind.RETRY:
            raised = raised.exc if isinstance(raised, Retry) else raised
            cause = None if raised is None else safe_exception(raised)
            raise CeleryRetry(exc=cause, when=outcome.delay)
        case OutcomeKind.FAIL if raised is not None:
            raise safe_exception(raised)
    raise Ignore
