"""What workers call on a queue whose store this process can reach."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import cached_property, partial
from itertools import compress
from typing import TYPE_CHECKING, cast

from django.db import Error

from vtrr_django.db.failover import last_expiry
from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import integrations
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.job import Cause, LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.job.forced_stop import failure, forced_stop_of
from vtrr_django.domain.job.progress import Report
from vtrr_django.domain.job.refusals import SKIPPED_BASE
from vtrr_django.domain.job.states import State
from vtrr_django.domain.leasing.listener import Listener
from vtrr_django.domain.leasing.outage_grace import Contact
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.domain.payloads.payload import read_metadata
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import Duration
from vtrr_django.exceptions import Snooze, StoreUnavailable, is_yield
from vtrr_django.execution.database_wait import DatabaseWait
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.source import JobSource, Maintained, QueueGroup
from vtrr_django.queues.by_task import setting_aside
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.by_task.pausing import TaskPauser
from vtrr_django.queues.enqueuing import events
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.leasing import lost_replies, room, scope
from vtrr_django.queues.leasing.atomic import Call
from vtrr_django.queues.leasing.handover import Handover
from vtrr_django.queues.leasing.starting import start
from vtrr_django.queues.limits.reserve import Reserve
from vtrr_django.queues.limits.successors import FAN_OUT_OPTION, is_fan_out
from vtrr_django.queues.limits.throttles import apply_deferred_throttles
from vtrr_django.queues.stats.recorder import EndedLeases
from vtrr_django.queues.unique.merging import set_options
from vtrr_django.queues.unique.starting import settle_postponed
from vtrr_django.tasks.task import BaseTask

if TYPE_CHECKING:
    from vtrr_django.engines.shared.running_jobs import RunningJobs
    from vtrr_django.queues.enqueuing.unsent.sending import Sender
    from vtrr_django.queues.leasing.step_rows import StepRows

MAX_LEASE_ATTEMPTS = 20
"""How often :meth:`LocalSource.lease` tries again if it only gets jobs that must wait."""


class LocalSource(JobSource):
    """Leases and finishes jobs, with the queue's rate, statistics and signals."""

    contact: Contact

    def __init__(self, queue: BaseQueue, maintained: Maintained) -> None:
        self.queue, self.name, self.maintained = queue, queue.name, maintained
        self.contact = Contact(self._grant_grace, lambda: last_expiry(self.config.database))
        self.reserve = Reserve()
        self.pauser = TaskPauser(queue)
        self._handover = Handover(queue)
        self._database_wait: tuple[QueueConfig, DatabaseWait | None] | None = None

    def _grant_grace(self, seconds: float, gap: float) -> None:
        self.queue.engine.grant_grace(seconds, gap)

    @property
    def config(self) -> QueueConfig:
        return self.queue.config

    @property
    def propagators(self) -> Sequence[Propagator]:
        return self.queue.propagators

    @property
    def runnables(self) -> Mapping[str, BaseTask]:
        return self.queue.runnables

    @property
    def has_tasks(self) -> bool:
        return self.queue.has_tasks

    @property
    def database_wait(self) -> DatabaseWait | None:
        config = self.config
        if self._database_wait is None or self._database_wait[0] is not config:
            wait = None
            if config.engine == "redis" and Store(config.database).connection.vendor != "sqlite":
                wait = DatabaseWait(config.database, self.queue.engine.request_database_check)
            self._database_wait = config, wait
        return self._database_wait[1]

    def find_tasks(self) -> bool:
        """Django's tasks can still run after their queue was removed from ``settings.TASKS``."""
        if self.has_tasks:
            return True
        page = self.with_grace(lambda deadline: self.queue.engine.jobs(State.READY, limit=1))
        return any(read_metadata(job.payload) is not None for job in page.jobs)

    def open_listener(self, sources: Sequence[LocalSource]) -> Listener | None:
        engines = [one.queue.engine for one in sources if one.config.notify]
        return engines[0].open_listener(engines) if engines else None

    def group(self, trackers: Sequence[LeaseTracker]) -> QueueGroup | None:
        from vtrr_django.queues.leasing.group import LocalGroup  # noqa: PLC0415 - it imports models

        return LocalGroup(trackers)

    def claim_step(self, step: str, interval: float) -> bool:
        from vtrr_django.engines.shared import other_stores  # noqa: PLC0415 - it imports models
        from vtrr_django.queues.stats.writer import Writer  # noqa: PLC0415 - it imports models

        if step == "inventory":
            return not other_stores.has_recent_inventory(self.queue.engine, interval)
        try:
            return Writer(self.name, Store(self.config.database)).claim_pruning(interval)
        except StoreUnavailable:
            return True  # Pruning doesn't need the statistics, and reports its own errors.

    def report_slots(self, worker_id: str, slots: int) -> None:
        self.reserve.report(self.queue.engine, worker_id, slots)

    def lease(self, request: LeaseRequest) -> LeaseReply:
        """Lease jobs for a caller without a ``Runner``, and postpone those that may not start."""
        for _ in range(MAX_LEASE_ATTEMPTS):
            reply = self._send(request)
            self.contact.begin()
            leased = reply.jobs
            self._record_leases(leased, request)
            reply.jobs = self.startable(leased)
            if reply.jobs or not leased:
                break
        return reply

    def _send(self, request: LeaseRequest) -> LeaseReply:
        """Pass a request to the engine, within the queue's ``RATE`` and ``RESERVE``."""
        engine = self.queue.engine
        send = ((engine.config.rate and self.queue.limits.limiter) or engine).exchange
        if engine.config.reserve:
            return self.reserve.exchange(engine, send, request)
        return send(request)

    def startable(self, jobs: list[LeasedJob]) -> list[LeasedJob]:
        """Return the leased jobs that may start, and postpone those that must wait."""
        paused = self.set_aside(jobs) if any(map(self.may_be_paused, jobs)) else {}
        started = [paused.get(job.token) or self.start_unique(job) for job in jobs]
        if postponed := [one for one in started if isinstance(one, Outcome)]:
            self.finish(postponed)
        return [one for one in started if isinstance(one, LeasedJob)]

    def is_paused(self, job: LeasedJob) -> bool:
        return is_paused(self.queue, self.queue.engine.last_pauses, job.task_name)

    def may_be_paused(self, job: LeasedJob) -> bool:
        engine = self.queue.engine
        is_known = is_paused(self.queue, engine.last_pauses, job.task_name)
        return is_known or setting_aside.is_outdated(engine)

    def set_aside(self, jobs: Sequence[LeasedJob]) -> Mapping[str, Outcome]:
        with untraced(), repeatable():
            return setting_aside.end_leases(self.queue, jobs)

    def maintain_pauses(self, seconds: float) -> tuple[int, bool]:
        return self.pauser.maintain(seconds)

    def reclaim_before(self, deadline: float, *, dispatch: bool = False) -> int:
        dispatcher = self.queue.dispatcher if dispatch else None  # Without Celery, fail first.
        reclaimed = self.queue.engine.reclaim(deadline=deadline)
        self.queue.recorder.record_reclaim()
        if dispatcher is not None:
            after_commit(self.queue.engine.transaction_alias, dispatcher.dispatch_waiting)
        return len(reclaimed)

    def send_unsent(self, seconds: float) -> tuple[int, float]:
        return self.sender.send(seconds)

    @cached_property
    def sender(self) -> Sender:
        from vtrr_django.queues.enqueuing.unsent.sending import Sender  # noqa: PLC0415 - it imports models

        return Sender(self.queue)

    def lease_seconds(self, given: Duration | None) -> float:
        """Validate the length of a lease, which defaults to ``LEASE_SECONDS``."""
        if given is None:
            return self.config.lease_seconds
        return checks.check_seconds(given, "lease_seconds", 1, checks.MAX_DELAY)

    @repeatable()
    def renew_many(
        self, renewals: Sequence[Renewal], lease_seconds: Duration | None = None
    ) -> list[bool]:
        """Renew several leases in one transaction."""
        seconds = (
            self.config.lease_seconds if lease_seconds is None else checks.as_seconds(lease_seconds)
        )
        done = self.queue.engine.renew(renewals, lease_seconds=seconds)
        self.queue.recorder.renewed(renewals, done, seconds)
        return done

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        """Save outcomes and lease more jobs in one transaction."""
        queue, outcomes, worker_id = self.queue, request.outcomes, request.worker_id
        unknown = events.read_unknown_jobs(queue, queue.engine, queue.recorder, outcomes)
        with_locks = list(filter(queue.locks.may_free, outcomes))
        # The lease must not miss tokens that are about to be refunded, or a lock's next job. Nor
        # may it get a job again that is about to be set aside.
        refunds = queue.engine.config.rate and any(one.is_unstarted for one in outcomes)
        passes_lock = with_locks and not queue.engine.lock_shortcuts.passes_locks
        sets_aside = Cause.PAUSED_TASK in [one.cause for one in outcomes]
        saves_first = request.count and (refunds or passes_lock or sets_aside)
        if saves_first and passes_lock:
            request = replace(request, passes_lock=True)
        reply = self._send(replace(request, count=0) if saves_first else request)
        if not all(done := reply.accepted):
            done = lost_replies.confirm(queue, outcomes, done, worker_id)
        has_passed = with_locks and queue.locks.finished(with_locks, compress(outcomes, done))
        ended = self._record(outcomes, done)
        if saves_first or (has_passed and request.count and not reply.jobs):
            reply = LeaseReply(is_partial=True)
            with self._report_errors():
                reply = self._send(replace(request, outcomes=()))
        self._record_leases(reply.jobs, request)
        events.finished(queue, outcomes, done, ended, unknown, worker_id=worker_id)
        reply.accepted = done
        return reply

    def _record_leases(self, jobs: Sequence[LeasedJob], request: LeaseRequest) -> None:
        """Count leases as starts, except those of paused tasks."""
        recorder = self.queue.recorder
        if self.queue.engine.last_pauses.names:
            for job in (paused := list(filter(self.is_paused, jobs))):
                recorder.adopt_lease(job, request.worker_id, request.lease_seconds)
            jobs = [job for job in jobs if job not in paused]
        recorder.leased(jobs, request.worker_id, request.lease_seconds)

    def _record(self, outcomes: Sequence[Outcome], done: Sequence[bool]) -> EndedLeases:
        """Count saved outcomes. Unstarted jobs don't use up the ``RATE``."""
        recorder = self.queue.recorder
        if unstarted := [one for one in compress(outcomes, done) if one.is_unstarted]:
            with self._report_errors():  # This comes first, or another worker could lease them.
                setting_aside.set_aside_released(self.queue, unstarted)
            if (limiter := self.queue.limits.limiter) is not None:
                limiter.refund({one.token: recorder.age_and_weight(one.token) for one in unstarted})
            with self._report_errors():
                settle_postponed(self.queue.engine, unstarted)
            for delay in {one.delay for one in unstarted if one.reason == SKIPPED_BASE}:
                self._handover.send_triggers_in(delay)
        if snoozed := [one for one in compress(outcomes, done) if one.kind is OutcomeKind.SNOOZE]:
            with self._report_errors():
                room.save_requests(self.queue.engine, snoozed)
        return recorder.finished(outcomes, done)

    @contextmanager
    def _report_errors(self) -> Iterator[None]:
        """Log an outage after the caller's work is done, because it must still get its result."""
        try:
            yield
        except (StoreUnavailable, Error) as error:
            self.queue.engine.on_left_undone(error)

    def dispatch_after(self, outcomes: Sequence[Outcome], done: Sequence[bool]) -> None:
        """Send Celery triggers for jobs that can run now that these leases have ended.

        :meth:`exchange` doesn't do this, because its caller may run those jobs itself.
        """
        ended = [outcome for outcome, accepted in zip(outcomes, done, strict=True) if accepted]
        if not ended or (dispatcher := self.queue.dispatcher) is None:
            return
        alias = self.queue.engine.transaction_alias
        # Any outcome may have brought a tenant below its concurrency limit.
        after_commit(alias, partial(dispatcher.dispatch, len(ended)))
        for delay in sorted({outcome.delay for outcome in ended if outcome.delay}):
            after_commit(alias, partial(dispatcher.wake, delay))

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """Save outcomes for a caller that will not run more jobs."""
        engine = self.queue.engine
        unknown = events.read_unknown_jobs(self.queue, engine, self.queue.recorder, outcomes)
        done = engine.finish(outcomes)
        if with_locks := list(filter(self.queue.locks.may_free, outcomes)):
            self.queue.locks.finished(with_locks, compress(outcomes, done))
        ended = self._record(outcomes, done)
        events.finished(self.queue, outcomes, done, ended, unknown)
        self.dispatch_after(outcomes, done)
        return done

    @repeatable()
    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        self.queue.engine.mark_stopping(leases, stopping)

    def release_unreceived(self, prefix: str) -> None:
        release = partial(Outcome, kind=OutcomeKind.RELEASE, runtime=0.0)
        if leases := self.queue.engine.leases_with_prefix(prefix):
            self.finish([release(job_id=job_id, token=token) for token, job_id in leases.items()])

    def resolve_job(self, job: LeasedJob) -> BaseTask | None:
        """Return what runs a job, or None. Django's tasks are imported instead of registered."""
        if job.metadata is None:
            return self.queue.resolve(job.task_name)
        return cast("BaseTask", integrations.django_tasks().TaskRun(self.queue, job))

    def other_queue_with(self, task_name: str) -> str | None:
        return self.queue.other_queue_with(task_name)

    def start_unique(self, job: LeasedJob) -> LeasedJob | Outcome:
        return start(self.queue, job, self.queue.resolve(job.task_name))

    def start(self, job: LeasedJob, *, task_has_lock: bool) -> LeasedJob | Outcome:
        return start(self.queue, job, self.resolve_job(job) if task_has_lock else None)

    def repair_locks(self) -> int:
        return self.queue.locks.repair()

    def record_inventory(self) -> None:
        from vtrr_django.engines.shared import other_stores  # noqa: PLC0415 - it imports models

        self.queue.engine.save_settings()
        if self.queue.is_in_settings:  # Any other queue may just share its name with one.
            other_stores.record_inventory(self.queue.engine)

    def call_in_scope(self, lease: Lease, call: Call, *, atomic: bool) -> Outcome | None:
        try:
            return scope.call_in_scope(self.queue, lease, call, atomic=atomic)
        finally:
            apply_deferred_throttles(lease.job)
            # A variable for the exception would make a cycle, which keeps the job's locals alive.
            runs_again = isinstance(sys.exception(), Snooze) or is_yield(sys.exception())
            if is_fan_out(lease.job, has_snoozed=runs_again):
                with self._report_errors():
                    set_options(self.queue.engine, lease.job.id, {FAN_OUT_OPTION: True})

    def job_started(self, job: LeasedJob, worker_id: str) -> None:
        events.started(self.queue, job, worker_id)

    def members_ended(self, batch_ids: Iterable[str]) -> None:
        self.queue.engine.changed_batches.update(batch_ids)

    def save_progress(self, reports: Sequence[Report]) -> None:
        self.running_jobs().save_progress(reports)

    def stop_requests(self, jobs: Sequence[LeasedJob]) -> Mapping[str, datetime]:
        return self.running_jobs().requests()

    def answer_forced_stop(self, job_id: str, *, accepted: bool, worker_id: str = "") -> bool:
        if (stop := forced_stop_of(self.queue.engine.job(job_id))) is None:
            return False
        answered = stop._replace(accepted=accepted, worker_id=worker_id)
        set_options(self.queue.engine, job_id, answered.options())
        return True

    def fail_forced(self, token: str, job_id: str) -> bool:
        """Fail a job whose process has ended, if it was forced to stop. Return whether it was."""
        job = self.queue.engine.job(job_id)
        if job is None or forced_stop_of(job) is None:
            return False
        self.queue.recorder.adopt_ended(job, token)
        self.finish([failure(job, token)])
        return True

    def step_store(self) -> StepRows:
        """Return the rows of resumable jobs."""
        from vtrr_django.queues.leasing.step_rows import StepRows  # noqa: PLC0415 - it imports models

        return StepRows(self.queue)

    def running_jobs(self) -> RunningJobs:
        """Return the rows of progress and stop requests."""
        from vtrr_django.engines.shared.running_jobs import RunningJobs  # noqa: PLC0415 - it imports models

        return RunningJobs(self.queue.engine, Store(self.config.database))
