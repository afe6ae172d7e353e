"""Run the job of a Django task, and send Django's signals."""

from __future__ import annotations

import sys
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, cast

from django.core.exceptions import SuspiciousOperation
from django.utils import timezone

from vtrr_django.backend import results
from vtrr_django.backend.backend import FairBackend
from vtrr_django.backend.compat import framework_of
from vtrr_django.backend.finished import send_finished
from vtrr_django.backend.metadata import load_task
from vtrr_django.backend.task import call_signature, own_limits, run_options, task_options
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.payloads.payload import check_result
from vtrr_django.domain.settings.retry import RetryPolicy
from vtrr_django.execution import context as execution
from vtrr_django.execution.error_text import shortened
from vtrr_django.execution.leases import Lease
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.tasks.task import BaseTask, Owner, reject_awaitable, synchronous

_OPTIONS = TaskOptions(store_result=True)


def sender_of(task: Any) -> type:
    """Return the class of a task's backend, which may have been renamed while its job waited."""
    backends = framework_of(task).task_backends
    return type(backends[task.backend]) if task.backend in backends else FairBackend


class TaskRun(BaseTask):
    """One attempt of a Django task. Creating it imports the task."""

    def __init__(self, queue: Owner, job: LeasedJob) -> None:
        metadata = cast("dict[str, Any]", job.metadata)
        self._refusal: SuspiciousOperation | None = None
        alias = metadata["backend"]
        try:
            task = load_task(job.queue, job, metadata, alias)
        except SuspiciousOperation as error:
            task, self._refusal = None, error
        options = task_options(_OPTIONS, task, atomic=metadata.get("atomic", False))
        super().__init__(queue, job.task_name, options)
        if self.has_lock:
            self.call_signature = call_signature(task)
        self._own = run_options(task)
        if limits := own_limits(task):
            self.time_limit, self.soft_time_limit = limits
        self.has_own_limits = limits is not None
        if task is None:
            return
        self.function, self._framework = task.func, framework_of(task)
        self._sender = sender_of(task)
        enqueued_at = datetime.fromisoformat(metadata["enqueued_at"])
        self._result = results.new_result(task, job.id, job.args, job.kwargs, enqueued_at)
        self._value = None

    def policy(self) -> RetryPolicy | None:
        """The task's ``max_retries`` also applies if the queue has no ``RETRY``."""
        policy = self.owner.config.retry
        if "max_retries" not in self._own:
            return policy
        return replace(policy or RetryPolicy(), max_retries=self._own["max_retries"])

    def started(self, lease: Lease, context: execution.TaskContext) -> None:
        if self._refusal is not None:
            context.given_up = self._refusal
            raise self._refusal
        job, tracker, result = lease.job, lease.tracker, self._result
        results.add_earlier_attempts(result, job, job.delivery_count + job.timeouts)
        leased_at = job.lease_expires_at - timedelta(seconds=tracker.config.lease_seconds)
        results.add_attempt(result, tracker.worker_id, leased_at)
        results.set_status(result, "RUNNING")
        self._framework.signals.task_started.send_robust(self._sender, task_result=result)

    def run(self, context: execution.TaskContext, job: LeasedJob) -> object:
        task, base = self._result.task, self._framework.base
        first = [base.TaskContext(task_result=self._result)] if task.takes_context else []
        try:
            value = synchronous(task.func, self.name, self.owner)(*first, *job.args, **job.kwargs)
        except SystemExit as error:
            context.given_up = error
            raise
        try:
            value = reject_awaitable(value, self.name)
            max_bytes = self.owner.config.max_result_bytes
            check_result(value, results.normalized_contents, max_bytes=max_bytes)
            self._value = base.normalize_json(value)
        except (TypeError, ValueError, RecursionError) as error:
            context.given_up = error  # A retry would repeat the task's side effects in vain.
            raise
        return self._value

    def ended(self, lease: Lease, outcome: Outcome) -> None:
        if self._refusal is not None or outcome.kind not in (OutcomeKind.ACK, OutcomeKind.FAIL):
            return
        error = sys.exception()
        if error is None or (short := shortened(error)) is error:
            self._finish(lease, outcome)
            return
        # Django logs the exception that is being handled, so that must be the shortened one.
        context = short.__context__
        try:
            raise short
        except Exception:  # noqa: BLE001 - raised above
            short.__context__ = context
            short.__traceback__ = error.__traceback__
            self._finish(lease, outcome)

    def _finish(self, lease: Lease, outcome: Outcome) -> None:
        result, signals = self._result, self._framework.signals
        # The project's receivers may read the stored result. Django's own receiver only logs, so
        # without others, the outcome can be saved with the rest of its prefetch.
        if len(signals.task_finished.receivers) > 1:
            lease.tracker.save_now(lease, outcome)
            outcome = lease.outcome or outcome  # It failed if the store rejected its result.
        if lease.lost:
            return
        if outcome.kind is OutcomeKind.ACK:
            results.set_status(result, "SUCCESSFUL", _return_value=self._value)
        else:
            results.set_status(result, "FAILED")
            results.add_error(result, outcome.error_class, outcome.traceback)
        results.set_finished_at(result, timezone.now())
        send_finished(self._sender, result, outcome.error_class)
