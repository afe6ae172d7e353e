"""The public ``Queue`` class. It validates input, calls the engine and sends signals."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import compress
from typing import Any

from asgiref.sync import sync_to_async

from vtrr_django.conf import get_settings
from vtrr_django.connections import DjangoHooks
from vtrr_django.core import events, lost_replies, scope
from vtrr_django.core.atomic import Call
from vtrr_django.core.enqueue import enqueue, lock_for_writing, store_each, store_once
from vtrr_django.core.inspect import checked_key
from vtrr_django.core.unique import start_unique
from vtrr_django.domain import values as checks
from vtrr_django.domain.calls.unique import Unique
from vtrr_django.domain.context.current_tenant import CURRENT
from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.job import (
    LeasedJob,
    Outcome,
    Renewal,
)
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.domain.leasing.waits import wait_of, with_wait
from vtrr_django.domain.values import Duration, Key, Timestamp
from vtrr_django.exceptions import (
    ValidationError,
)
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.worker_id import process_worker_id
from vtrr_django.limits.plans import update_plans
from vtrr_django.limits.throttles import apply_deferred_throttles
from vtrr_django.queues.controls import ControllableQueue
from vtrr_django.queues.estimates import EstimatingQueue
from vtrr_django.queues.requeue import copy_failed_job, requeue_failed
from vtrr_django.queues.stopping import StoppingQueue, checked_ids
from vtrr_django.schedules.queue import SchedulingQueue
from vtrr_django.tasks.finish import FinishMixin, Leased, renewal
from vtrr_django.tasks.messages import message_item
from vtrr_django.tasks.task import Task
from vtrr_django.tasks.validation import new_jobs
from vtrr_django.worker.worker import Worker

MAX_PER_LEASE = 1000
MAX_PER_REQUEUE = 1_000_000

MAX_LEASE_ATTEMPTS = 20
"""How often :meth:`Queue.lease` tries again if it only gets unique jobs that must wait."""

MAX_PLAN_UPDATES = 1000
"""The number of tenants with the most ready jobs whose plans are read again every minute."""

BATCH = 500
"""The number of jobs that :meth:`Queue.put_each` stores at a time."""


class Queue(ControllableQueue, StoppingQueue, EstimatingQueue, SchedulingQueue, FinishMixin):
    """A job queue that shares workers fairly between tenants. Get one with ``get_queue(name)``.

    The API calls a tenant a partition and identifies it by its ``partition_key``.
    """

    @property
    def propagators(self) -> Sequence[Propagator]:
        """The entries of ``VTRR["CONTEXT"]``."""
        return get_settings().context

    # Enqueuing

    def publish(
        self,
        message: object,
        *,
        partition_key: Key = CURRENT,
        weight: int = 1,
        priority: int = 0,
        delay: Duration | None = None,
        scheduled_at: Timestamp | None = None,
        msg_id: Key | None = None,
        parent_id: Key | None = None,
        id: Key | None = None,
        on_commit: bool | None = None,
        expires: Duration | datetime | None = None,
        unique: Unique | None = None,
        unique_on: Sequence[str] | None = None,
        debounce: Duration | None = None,
    ) -> str:
        """Enqueue a dataclass instance for its handler and return the job's id.

        Outside a ``tenant()`` block, messages without a ``partition_key`` share the tenant ``""``.
        See :meth:`Task.enqueue` and :meth:`Task.using` for the other arguments and the exceptions.
        """
        options: dict[str, Any] = {
            "partition_key": partition_key,
            "weight": weight,
            "priority": priority,
            "delay": delay,
            "scheduled_at": scheduled_at,
            "msg_id": msg_id,
            "parent_id": parent_id,
            "id": id,
        }
        optional = {
            "expires": expires,
            "unique": unique,
            "unique_on": unique_on,
            "debounce": debounce,
        }
        options |= {name: value for name, value in optional.items() if value is not None}
        item = message_item(message, options, self.config.max_payload_bytes)
        return enqueue(self, [item], on_commit=on_commit)[0]

    async def apublish(self, message: object, **options: Any) -> str:
        """Asynchronous version of :meth:`publish`."""
        return await sync_to_async(self.publish)(message, **options)

    def put(
        self,
        task: Task,
        items: Sequence[Mapping[str, Any]],
        partition_key: Key,
        *,
        path: str = "",
        on_commit: bool | None = None,
    ) -> list[str]:
        return enqueue(
            self, items, path=path, task=task, partition_key=partition_key, on_commit=on_commit
        )

    def put_each(self, name: str, items: Sequence[tuple[str, Mapping[str, Any]]]) -> list[str]:
        """Validate jobs for many tenants, enqueue them in batches and return their ids.

        Args:
            name: The task or message name. Arguments are not checked against its signature.
            items: Pairs of a partition key and a dict as in :meth:`Task.queue`.

        Raises:
            ValidationError: An item is invalid. Nothing was stored.
            QuotaExceeded: A tenant's jobs were skipped. Those of all tenants within their limits
                were stored, and the exception's ``done`` is their number.
            StoreUnavailable: The database or Redis is unavailable. Earlier batches were stored.
        """
        named = [{**item, "task": name, "partition_key": key} for key, item in items]
        with self.capture_context(named) as context:
            max_bytes = self.config.max_payload_bytes
            jobs = new_jobs(named, max_bytes=max_bytes, context=context, resolve=self.resolve)
            return store_each(self, jobs, BATCH)

    def put_all(
        self, items: Sequence[Mapping[str, Any]], *, path: str = "", on_commit: bool | None = None
    ) -> list[str]:
        return enqueue(self, items, path=path, on_commit=on_commit)

    def take_over(self, task_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str:
        """Import a vtrr-queue job for tenant ``""`` immediately and return its id.

        Raises:
            ValidationError: The arguments cannot be stored as JSON.
        """
        item = {"task": task_name, "args": args, "kwargs": kwargs}
        return enqueue(self, [item], on_commit=False, exempt=True)[0]

    # Leasing

    def lease(
        self, n: int = 1, worker_id: Key | None = None, *, lease_seconds: Duration | None = None
    ) -> list[LeasedJob]:
        """Lease up to ``n`` jobs in fair order. Return an empty list if none can run.

        Call :meth:`ack`, :meth:`fail`, :meth:`retry`, :meth:`snooze`, :meth:`release` or
        :meth:`renew` for each job before its lease expires. Otherwise it is reclaimed.

        Args:
            n: The maximum number of jobs, 1 to 1,000.
            worker_id: The worker name to record. Defaults to a name for this process.
            lease_seconds: The length of the leases. Defaults to ``LEASE_SECONDS``.
        """
        checks.check_integer(n, "n", 1, MAX_PER_LEASE)
        if worker_id is None:
            worker_id = process_worker_id()
        else:
            worker_id = checks.check_worker_id(worker_id, "worker_id")
        seconds = self._lease_seconds(lease_seconds)
        for _ in range(MAX_LEASE_ATTEMPTS):
            leased = self._lease(n, worker_id, seconds)
            if (jobs := self.startable(leased)) or not leased:
                break
        return jobs

    def _lease(self, n: int, worker_id: str, seconds: float) -> list[LeasedJob]:
        if (limiter := self.limiter) is None:
            jobs = self.engine.lease(n, worker_id=worker_id, lease_seconds=seconds)
        else:
            _, jobs = limiter.finish_and_lease([], n, worker_id=worker_id, lease_seconds=seconds)
        self.contact.begin()
        self.recorder.leased(jobs, worker_id, seconds)
        return jobs

    def startable(self, jobs: list[LeasedJob]) -> list[LeasedJob]:
        """Return the leased jobs that may start, and postpone the unique jobs that must wait."""
        started = [self.start_unique(job) for job in jobs]
        if postponed := [one for one in started if isinstance(one, Outcome)]:
            self.finish(postponed)
        return with_wait([one for one in started if isinstance(one, LeasedJob)], wait_of(jobs))

    def start_unique(self, job: LeasedJob) -> LeasedJob | Outcome:
        """Return a job that may start, or else the outcome that postpones it. Workers call this."""
        return start_unique(self.engine, job)

    def _lease_seconds(self, given: Duration | None) -> float:
        if given is None:
            return self.config.lease_seconds
        return checks.check_seconds(given, "lease_seconds", 1, checks.MAX_DELAY)

    def renew(
        self, job: Leased, *, runtime: Duration | None = None, lease_seconds: Duration | None = None
    ) -> bool:
        """Make a lease expire ``lease_seconds`` from now. Return False if it was lost.

        ``lease_seconds`` defaults to ``LEASE_SECONDS``.
        """
        return self.renew_many([renewal(job, runtime)], self._lease_seconds(lease_seconds))[0]

    def renew_many(
        self, renewals: Sequence[Renewal], lease_seconds: Duration | None = None
    ) -> list[bool]:
        """Renew several leases in one transaction. See :meth:`renew`."""
        seconds = (
            self.config.lease_seconds if lease_seconds is None else checks.as_seconds(lease_seconds)
        )
        done = self.engine.renew(renewals, lease_seconds=seconds)
        self.recorder.renewed(renewals, done, seconds)
        return done

    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        """See :meth:`Engine.mark_stopping`. Workers call this."""
        self.engine.mark_stopping(leases, stopping)

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """Save job outcomes. Return a boolean for each, which is False if its lease was lost."""
        engine = self.engine
        unknown = events.read_unknown_jobs(self, engine, self.recorder, outcomes)
        done = engine.finish(outcomes)
        if engine.config.rate is not None:
            self._refund(outcomes, done)
        ended = self.recorder.finished(outcomes, done)
        events.finished(self, outcomes, done, ended, unknown, worker_id="")
        self.dispatch_after(outcomes, done)
        return done

    def _refund(self, outcomes: Sequence[Outcome], done: Sequence[bool]) -> None:
        """Keep prefetched jobs that were released from using up the queue's ``RATE``."""
        tokens = [one.token for one in compress(outcomes, done) if one.is_unstarted]
        if tokens and (limiter := self.limiter) is not None:
            limiter.refund([self.recorder.age(token) for token in tokens])

    def dispatch_after(self, outcomes: Sequence[Outcome], done: Sequence[bool]) -> None:
        """Send Celery triggers for jobs that can run now that these leases have ended.

        :meth:`finish_and_lease` doesn't do this, because its caller may run those jobs itself.
        """
        ended = [outcome for outcome, accepted in zip(outcomes, done, strict=True) if accepted]
        if not ended or (dispatcher := self.dispatcher) is None:
            return
        # Any outcome may have brought a tenant below its concurrency limit.
        self._after_commit(partial(dispatcher.dispatch, len(ended)))
        for delay in sorted({outcome.delay for outcome in ended if outcome.delay}):
            self._after_commit(partial(dispatcher.wake, delay))

    def finish_and_lease(
        self,
        outcomes: Sequence[Outcome],
        n: int,
        *,
        worker_id: str,
        lease_seconds: Duration | None = None,
    ) -> tuple[list[bool], list[LeasedJob]]:
        """Save outcomes and lease up to ``n`` more jobs in one transaction. Workers call this."""
        seconds = self._lease_seconds(lease_seconds)
        engine = self.engine
        source = (engine.config.rate and self.limiter) or engine
        unknown = events.read_unknown_jobs(self, engine, self.recorder, outcomes)
        done, jobs = source.finish_and_lease(
            outcomes, n, worker_id=worker_id, lease_seconds=seconds
        )
        if not all(done):
            done = lost_replies.confirm(self, outcomes, done, worker_id)
        if engine.config.rate is not None:
            self._refund(outcomes, done)
        ended = self.recorder.finished(outcomes, done)
        self.recorder.leased(jobs, worker_id, seconds)
        events.finished(self, outcomes, done, ended, unknown, worker_id=worker_id)
        return done, jobs

    def call_in_scope(self, lease: Lease, call: Call, *, atomic: bool) -> Outcome | None:
        """Run a job inside ``TENANT_SCOPE``, and in a transaction if needed. Workers call this."""
        try:
            return scope.call_in_scope(self, lease, call, atomic=atomic)
        finally:
            apply_deferred_throttles(lease.job)

    def job_started(self, job: LeasedJob, worker_id: str) -> None:
        """Send the ``job_started`` signal. Workers call this."""
        events.started(self, job, worker_id)

    def worker(
        self,
        *,
        concurrency: int = 1,
        poll_interval: Duration = 0.5,
        backoff_interval: Duration = 2.0,
        max_empty: int = 4,
        **more: Any,
    ) -> Worker:
        """Return a worker for this queue.

        Args:
            concurrency: The number of threads that run jobs.
            poll_interval: Seconds between polls while the queue is empty.
            backoff_interval: Seconds between polls after ``max_empty`` empty polls.
            max_empty: The number of empty polls before the worker slows down.
            more: Other arguments for :class:`~vtrr_django.worker.worker.Worker`.
        """
        more.setdefault("hooks", DjangoHooks())
        return Worker(
            [self],
            concurrency=concurrency,
            poll_interval=poll_interval,
            backoff_interval=backoff_interval,
            max_empty=max_empty,
            **more,
        )

    # Maintenance

    def reclaim(self) -> int:
        """Reclaim expired leases and make due jobs ready. Return the number of expired leases."""
        reclaimed = self.engine.reclaim()
        self.recorder.record_reclaim()
        return len(reclaimed)

    def reclaim_and_dispatch(self) -> int:
        """Call :meth:`reclaim`, then send triggers for ready jobs if Celery runs the queue.

        Return the number of expired leases.
        """
        _ = self.dispatcher  # Fail before the first write if Celery is missing.
        reclaimed = self.reclaim()
        self._dispatch_waiting()
        return reclaimed

    def archive(self) -> int:
        """Move finished jobs from Redis to the history tables and return their number.

        Workers call this every second. Database queues write their history immediately.
        """
        return self.engine.archive()

    def prune(self) -> dict[str, int]:
        """Trim history to the retention settings; return ``{"completed": n, "failed": m}``."""
        pruned = self.engine.prune()
        self._running_jobs().prune()
        self._batches().prune()
        return pruned

    def measure(self, worker_id: Key = "", *, beat: bool = False) -> None:
        """Save this process's statistics, and sample the queue's size once a minute.

        The admin, metrics and health checks use this data. Workers call this every few seconds,
        and ``vtrr_reclaim`` and Celery beat call it on each run.

        Args:
            worker_id: A worker to record as alive, if any.
            beat: Whether Celery beat caused the call.

        Raises:
            StoreUnavailable: The database or Redis is unavailable. Unsaved statistics are kept
                for the next call.
        """
        # This module can be imported before models are available.
        from vtrr_django.stats.writer import TOP_BACKLOGS, StatsReport, Writer

        worker_id = (
            checks.check_worker_id(worker_id, "worker_id") if checks.as_text(worker_id) else ""
        )
        writer = Writer(self.name, self._database())
        holding = self.recorder.holding()
        counted = self.recorder.take()
        try:
            minute = writer.add(
                StatsReport(counted=counted, holding=holding, worker_id=worker_id, beat=beat)
            )
        except BaseException:
            self.recorder.restore(counted)
            raise
        if minute is not None:
            engine = self.engine
            writer.save_sample(minute, engine.depth(), engine.partitions(limit=TOP_BACKLOGS))
            if engine.config.has_plans:  # Only one process gets each minute.
                tenants = engine.partitions(limit=MAX_PLAN_UPDATES)
                update_plans(engine, [one.partition_key for one in tenants if one.ready])

    # Administration

    def erase(self, partition_key: Key, *, timeout: Duration | None = None) -> Erasure:
        """Permanently delete a tenant's jobs, history, results, statistics and settings.

        If some of its jobs are running, the tenant stays paused so that no others start. Call this
        again until the result's ``done`` is true.

        Args:
            partition_key: The tenant. It must not be None or "".
            timeout: Stop after the first batch that ends this many seconds from now.

        Raises:
            ValidationError: An argument is invalid, or a job tried to erase its own tenant.
            TransactionManagementError: A transaction is open on the queue's database.
            StoreUnavailable: The database or Redis is unavailable. Call this again later.
        """
        from vtrr_django.queues.erase import erase  # It imports models.

        return erase(self, partition_key, timeout, self.measure)

    def requeue(
        self,
        ids: Key | Iterable[Key] | None = None,
        *,
        limit: int = 1000,
        partition_key: Key | None = None,
    ) -> list[str]:
        """Requeue failed jobs with their retry counts reset, and return their ids.

        Jobs keep their ids. A job loses its ``msg_id`` if a waiting or running job has the same
        one. If a job with the same id is already waiting or running, the failed job is deleted
        and its id is not returned. Jobs that another process is requeuing are skipped.

        Args:
            ids: The failed jobs to requeue. Other ids are ignored. By default, the oldest failed
                jobs are requeued.
            limit: The maximum number of jobs to requeue without ``ids``, 1 to 1,000,000.
            partition_key: Requeue only this tenant's jobs. Cannot be combined with ``ids``.

        Raises:
            ValidationError: An argument is invalid, or ``SHARES`` returned an invalid share.
            ConfigurationError: The ``SHARES`` function raised an exception.
            StoreUnavailable: The database or Redis is unavailable. The exception's ``done`` is
                the number of jobs already requeued.
        """
        checks.check_integer(limit, "limit", 1, MAX_PER_REQUEUE)
        key = checked_key(partition_key)
        if ids is not None and key is not None:
            raise ValidationError("partition_key", "Specify either ids or partition_key, not both.")
        requeued = requeue_failed(self, None if ids is None else checked_ids(ids), limit, key)
        if requeued and (dispatcher := self.dispatcher) is not None:
            self._after_commit(partial(dispatcher.dispatch, len(requeued)))
        return requeued

    def discard(self, ids: Key | Iterable[Key]) -> list[str]:
        """Permanently delete failed jobs and return the deleted ids.

        A job that is waiting or running again stays in the queue, and its id is not returned.
        The record of its earlier failure is deleted.
        """
        return self.engine.discard(checked_ids(ids))

    def copy(self, ids: Key | Iterable[Key], *, once: Key | None = None) -> list[str]:
        """Enqueue copies of failed jobs and return the new ids. The failed jobs are kept.

        A copy has the original's task, arguments, tenant, weight and priority. Its
        ``parent_id`` is the original's id, and it has no ``msg_id``. Transactions work as for
        any enqueue.

        Args:
            ids: The failed jobs to copy. Other ids are ignored, and so are jobs that are waiting
                or running again.
            once: An idempotency key. Copying a job again with the same key returns the first
                copy, as long as that copy is in the queue or its history.

        Raises:
            ValidationError: A failed job's data is corrupt. Nothing was enqueued.
            DuplicateJobError: A failed job has changed since it was copied with this key.
        """
        wanted = checked_ids(ids)
        lock_for_writing(self.engine)
        live = self.engine.live_ids(wanted)
        failed = self.engine.dead_letters([job_id for job_id in wanted if job_id not in live])
        copies = [
            copy_failed_job(job, fresh_id, once)
            for job, fresh_id in zip(failed, new_job_ids(len(failed)), strict=True)
        ]
        return store_once(self, copies, None) if copies else []
