"""The public ``Queue`` class. It validates input, and delegates to the object for each feature."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import tzinfo
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Literal

from asgiref.sync import sync_to_async

from vtrr_django.batches.block import BatchBlock
from vtrr_django.batches.callback import check_supported, dump_callback
from vtrr_django.conf import DEFAULT_QUEUE, get_settings
from vtrr_django.connections import DjangoHooks
from vtrr_django.core.enqueue import Exempt, enqueue, store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.context.current_tenant import CURRENT, task_tenant
from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.job.batch_status import BatchStatus
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.domain.job.ids import new_job_id, new_job_ids
from vtrr_django.domain.job.merging import has_yielded
from vtrr_django.domain.job.progress import LISTENERS
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.rates import check_rate
from vtrr_django.domain.statistics.estimates import Estimate
from vtrr_django.domain.values import Duration, Key, check_queue_name
from vtrr_django.engines.base import UNSET, Unset
from vtrr_django.exceptions import ValidationError
from vtrr_django.execution.maintenance import BATCH_SECONDS
from vtrr_django.execution.worker_id import process_worker_id
from vtrr_django.limits.throttles import check_throttle
from vtrr_django.queues.estimates import estimate_batches, forecast
from vtrr_django.queues.inspect import MAX_PER_PAGE, InspectableQueue, checked_ids, checked_key
from vtrr_django.queues.requeue import copy_failed_job, failed_ids, requeue_failed
from vtrr_django.queues.source import LocalSource
from vtrr_django.schedules.schedule import Schedule
from vtrr_django.schedules.scheduler import Scheduler
from vtrr_django.tasks.finish import FinishMixin, Leased, renewal
from vtrr_django.tasks.items import Items
from vtrr_django.tasks.task import Task
from vtrr_django.worker.worker import Worker

if TYPE_CHECKING:
    from vtrr_django.batches.finishing import Batches

MAX_PER_LEASE = 1000
MAX_PER_REQUEUE = 1_000_000


_MOVED = (
    *("call_in_scope", "dispatch_after", "finish_and_lease", "job_started"),
    *("renew_many", "resolve_job", "save_progress", "start_unique", "startable", "stop_requests"),
)
"""The methods of ``Queue.source`` that were released as methods of ``Queue``."""

QUEUES: dict[str, Queue] = {}
"""Every queue that this process has requested, even if it is not configured."""


def get_queue(name: str = DEFAULT_QUEUE) -> Queue:
    """Return the queue with this name. Every call returns the same object.

    This is safe to call at import time because it does not read settings. A queue that is not
    configured raises ``UnknownQueueError`` when it is first used.

    Raises:
        ValidationError: The name is not 1 to 64 ASCII letters, digits, underscores or hyphens.
    """
    try:
        return QUEUES[name]
    except (KeyError, TypeError):
        # setdefault() is atomic. A lock could be held by another thread during a fork.
        return QUEUES.setdefault(name, Queue(check_queue_name(name, "queue")))


class Queue(InspectableQueue, FinishMixin):
    """A job queue that shares workers fairly between tenants. Get one with ``get_queue(name)``.

    The API calls a tenant a partition and identifies it by its ``partition_key``.
    """

    def __init__(self, name: str, config: QueueConfig | None = None) -> None:
        super().__init__(name, config)
        self.source = LocalSource(self, self)
        self.scheduler = Scheduler(self)

    if not TYPE_CHECKING:  # a type checker that saw __getattr__ would accept every name

        def __getattr__(self, name):
            if name in _MOVED:
                return getattr(self.source, name)
            return object.__getattribute__(self, name)

    def sibling(self, name: str) -> Queue:
        return self if name == self.name else get_queue(name)

    @property
    def propagators(self) -> Sequence[Propagator]:
        """The entries of ``VTRR["CONTEXT"]``."""
        return get_settings().context

    # Enqueuing

    def put(self, task: Task | None, items: Items, partition_key: Key, **options: Any) -> list[str]:
        return enqueue(self, items, task=task, partition_key=partition_key, **options)

    def put_each(self, name: str, items: Sequence[tuple[str, Mapping[str, Any]]]) -> list[str]:
        """Validate jobs for many tenants, enqueue them in batches and return their ids.

        Args:
            name: The task or message name. Arguments are not checked against its signature.
            items: Pairs of a partition key and a dict as in :meth:`Task.queue`.

        Raises:
            ValidationError: An item is invalid. Nothing was stored.
            QuotaExceeded: A tenant's jobs were skipped. Those of all tenants within their limits
                were stored, and the exception's ``done`` is their number.
            ConfigurationError: The same, because a function in the settings failed for a tenant.
            StoreUnavailable: The database or Redis is unavailable. Earlier batches were stored.
        """
        named = [{**item, "task": name, "partition_key": key} for key, item in items]
        return enqueue(self, named, exempt=Exempt.ALL_OR_NONE)

    # Batches

    def batch(self, *, then: object = None, partition_key: Key = CURRENT) -> BatchBlock:
        """Return a context manager. The jobs that are enqueued inside it become one batch.

        They are stored when the block ends, unless it raises an exception.

        Args:
            then: A task or a Django task to enqueue once all members have ended. Its argument is
                a dict with the batch's ``id`` and counts.
            partition_key: The tenant of the batch and its callback, and the current tenant inside
                the block. Defaults to the current tenant.

        Raises:
            ValidationError: An argument is invalid.
        """
        key = checks.check_partition_key(task_tenant(partition_key), "partition_key", required=True)
        check_supported(self, self, "queue")
        callback = {} if then is None else dump_callback(self, then, key)
        return BatchBlock(self, new_job_id(), {"partition_key": key, **callback})

    def extend_batch(self) -> BatchBlock:
        """Like :meth:`batch`, but add the jobs to the batch of the running job.

        If that job has no unfinished batch, they become ordinary jobs.
        """
        job = current_job()
        return BatchBlock(self, (job and job.batch_id) or "", None, job)

    def find_batch(self, batch_id: Key) -> BatchStatus | None:
        """Return a batch with its counts, or None if it is unknown or has been pruned."""
        return self._batches().find(checks.check_lookup_id(batch_id, "batch_id"))

    async def afind_batch(self, batch_id: Key) -> BatchStatus | None:
        """Asynchronous version of :meth:`find_batch`."""
        return await sync_to_async(self.find_batch)(batch_id)

    def batches(
        self,
        partition_key: Key | None = None,
        *,
        unfinished: bool = False,
        before: Key | None = None,
        limit: int = 20,
    ) -> list[BatchStatus]:
        """Return batches with their counts, newest first.

        Args:
            partition_key: Return only this tenant's batches.
            unfinished: Omit finished batches.
            before: The id of the last batch of the previous page.
            limit: The maximum number of batches, 1 to 1,000.
        """
        checks.check_integer(limit, "limit", 1, MAX_PER_PAGE)
        key = checked_key(partition_key)
        before = None if before is None else checks.check_lookup_id(before, "before")
        return self._batches().newest(key, before, limit, unfinished=unfinished)

    def batch_failures(self, batch_id: Key, *, limit: int | None = None) -> list[JobStatus]:
        """Return a batch's failed jobs, except those that were requeued, discarded or pruned."""
        if limit is not None:
            checks.check_integer(limit, "limit", 0, checks.MAX_INT32)
        members = self._batches().failed_members(checks.check_lookup_id(batch_id, "batch_id"))
        jobs = (self.sibling(one.queue).find(one.job_id) for one in members)
        return list(islice((job for job in jobs if job and job.status == "failed"), limit))

    def estimate_batch(self, batch_id: Key) -> Estimate | None:
        """Like :meth:`estimate`, but for a batch. Also return None if it is unknown or finished."""
        batch = self.find_batch(batch_id)
        return estimate_batches(self, [batch]).get(batch.id) if batch else None

    def cancel_batch(self, batch_id: Key) -> BatchStatus | None:
        """Cancel a batch's waiting members and ask the running ones to stop. It still calls back.

        Return the batch with its new counts, or None if it is unknown.
        """
        self._batches().cancel(checks.check_lookup_id(batch_id, "batch_id"))
        return self.find_batch(batch_id)

    def finish_batches(self, *, changed_only: bool = False, seconds: float = math.inf) -> int:
        """Enqueue the callbacks of batches whose members have ended. Workers call this.

        Return the number of batches that finished.

        Args:
            changed_only: Check only the batches whose members this process has seen end.
            seconds: Leave the remaining work for the next call after about this time.
        """
        count = self._batches(seconds).finish_changed() if self.engine.changed_batches else 0
        return count if changed_only else count + self._batches(seconds).finish_all()

    def _finish_changed_batches(self) -> None:
        """Call back without delay if this process has just removed a batch's last member."""
        if self.engine.changed_batches:
            after_commit(
                self.config.database,
                lambda: self.finish_batches(changed_only=True, seconds=BATCH_SECONDS),
            )

    def _batches(self, seconds: float = math.inf) -> Batches:
        from vtrr_django.batches.finishing import Batches  # It imports models.

        return Batches(self, seconds)

    # Schedules

    @property
    def schedules(self) -> dict[str, Schedule]:
        """The schedules that are declared in this process, by name."""
        return self.scheduler.schedules

    def schedule(
        self,
        name: str,
        task: object,
        *,
        cron: str | None = None,
        every: Duration | None = None,
        timezone: str | tzinfo | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        tenants: Callable[[], Iterable[Any]] | str | None = None,
        spread: Duration = 0,
        skip_if_running: bool = False,
        **options: Any,
    ) -> Schedule:
        """Make this queue's workers enqueue a job periodically. Call this in a ``tasks.py``.

        Args:
            name: The schedule's name, which is unique in the queue.
            task: A task, a Django task, a handler or a message.
            cron: A cron expression. It needs the ``cron`` extra.
            every: An interval of at least a second, instead of ``cron``.
            timezone: The time zone of ``cron``. Defaults to ``TIME_ZONE``.
            args: The task's positional arguments.
            kwargs: The task's keyword arguments, or the fields of a handler's message.
            tenants: A function, or its dotted path, that returns the tenants that each get a job:
                their keys, pairs of a key and a time zone, or a mapping of those.
            spread: Delay each tenant's job by its own fixed part of this duration.
            skip_if_running: Skip a tenant whose previous job is still waiting or running.
            options: ``partition_key``, ``weight``, ``priority`` and ``expires``.

        Raises:
            ValidationError: An argument is invalid, or another schedule has this name.
        """
        if skip_if_running:
            options["unique"] = "until_finished"
        timing = {"cron": cron, "every": every, "timezone": timezone, "spread": spread}
        return self.scheduler.declare(
            name, task, args, kwargs, tenants=tenants, options=options, **timing
        )

    # Limits

    def pause(self, partition_key: Key | None = None) -> None:
        """Pause the queue, or one tenant. No new jobs will start, and resumable jobs yield."""
        self.limits.pause(checked_key(partition_key))
        for listener in set(LISTENERS.copy().values()):
            listener.on_pause()

    def resume(self, partition_key: Key | None = None) -> None:
        """Resume the queue, or one tenant, after :meth:`pause` or :meth:`throttle`."""
        key, _ = checked_key(partition_key), self.dispatcher
        self.limits.resume(key)
        self._dispatch_waiting()

    def throttle(self, seconds: Duration | str, partition_key: Key | None = None) -> None:
        """Start no jobs for a while, such as after an outside service has answered 429.

        This never shortens an earlier throttle. Call :meth:`resume` to end one.

        Args:
            seconds: A duration, or the value of a ``Retry-After`` header.
            partition_key: Throttle only this tenant, in this queue. By default, the throttle
                applies to this queue and to those that share its ``RATE``.
        """
        seconds = check_throttle(seconds)
        self.limits.throttle(checked_key(partition_key), seconds)

    async def athrottle(self, seconds: Duration | str, partition_key: Key | None = None) -> None:
        """Asynchronous version of :meth:`throttle`."""
        await sync_to_async(self.throttle)(seconds, partition_key)

    def set_partition(
        self,
        partition_key: Key,
        *,
        share: float | Decimal | Unset | None = UNSET,
        limit: int | Unset | None = UNSET,
        rate: str | Unset | None = UNSET,
    ) -> None:
        """Set a tenant's share, concurrency limit or rate. The change also applies to waiting jobs.

        This also reads the tenant's values from the settings again.

        Args:
            partition_key: The tenant.
            share: Its share relative to other tenants. None restores the ``SHARES`` setting.
            limit: Its maximum number of running jobs. None restores ``PARTITION_LIMIT``.
            rate: How often its jobs may start, such as "60/m". None restores ``PARTITION_RATE``.
        """
        if share is not None and not isinstance(share, Unset):
            share = checks.check_share(share, "share")
        if not isinstance(limit, Unset):
            limit = checks.check_limit(limit, "limit")
        new_rate = rate if isinstance(rate, Unset) else check_rate(rate, "rate")
        key = checks.check_partition_key(partition_key, "partition_key", required=False)
        _ = self.dispatcher  # Fail before the first write if Celery is missing.
        self.limits.set_partition(key, share, limit, new_rate)
        self._dispatch_waiting()

    def _dispatch_waiting(self) -> None:
        if (dispatcher := self.dispatcher) is not None:
            after_commit(self.engine.transaction_alias, dispatcher.dispatch_waiting)

    def estimate(self, partition_key: Key) -> Estimate | None:
        """Estimate when a tenant's ready and running jobs will finish, from its recent rate.

        Return None if it has no such jobs, is paused, or has finished too few jobs recently.
        """
        key = checks.check_partition_key(partition_key, "partition_key", required=False)
        if not (tenants := self.partitions(key)):
            return None
        found, _ = forecast(self, self.engine.depth(), [key], tenants)
        return found.estimate(key)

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
        return self.source.lease(n, worker_id, self.source.lease_seconds(lease_seconds))

    def renew(
        self, job: Leased, *, runtime: Duration | None = None, lease_seconds: Duration | None = None
    ) -> bool:
        """Make a lease expire ``lease_seconds`` from now. Return False if it was lost.

        ``lease_seconds`` defaults to ``LEASE_SECONDS``.
        """
        seconds = self.source.lease_seconds(lease_seconds)
        return self.source.renew_many([renewal(job, runtime)], seconds)[0]

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        return self.source.finish(outcomes)

    def worker(
        self,
        *,
        concurrency: int = 1,
        poll_interval: Duration = 0.5,
        backoff_interval: Duration = 2.0,
        max_empty: int = 4,
        **more: Any,
    ) -> Worker:
        """Return a :class:`~vtrr_django.worker.Worker` for this queue, with these arguments."""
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
        self.source.running_jobs().prune()
        self.source.steps().prune()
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
            self.limits.update_plans()  # Only one process gets each minute.

    # Administration

    def cancel(self, ids: Key | Iterable[Key]) -> list[str]:
        """Delete waiting jobs and return the deleted ids. Running jobs are not affected."""
        wanted = checked_ids(ids)
        cancelled = set(self.engine.cancel(wanted))
        if merged := self._merged_into([one for one in wanted if one not in cancelled]):
            deleted = cancelled.union(self.engine.cancel(list(set(merged.values()))))
            cancelled.update(one for one in merged if merged[one] in deleted)
        self._finish_changed_batches()
        return [job_id for job_id in wanted if job_id in cancelled]

    def purge(self, partition_key: Key | None = None) -> int:
        """Delete all waiting jobs of the queue, or of one tenant, and return their number."""
        count = self.engine.purge(checked_key(partition_key))
        self._finish_changed_batches()
        return count

    def stop(self, job_id: Key) -> Literal["cancelled", "requested"] | None:
        """Cancel a waiting job, or ask a running one to stop. Return None if it is neither.

        A job that stops fails with ``JobStopped``. If it completes first, it stays completed. A
        resumable job that has yielded counts as running, and fails when it is next leased.

        Raises:
            ValidationError: The id is invalid, or the job is a running task of ``make_fair()``.
        """
        job_id = checks.check_lookup_id(job_id, "job_id")
        self.engine.lock_for_writing()
        if not has_yielded(self.engine.job(job_id)) and self.engine.cancel([job_id]):
            self._finish_changed_batches()
            return "cancelled"
        if not self.engine.live_ids([job_id]):
            other = self._merged_into([job_id]).get(job_id, job_id)
            return self.stop(other) if other != job_id and self.engine.live_ids([other]) else None
        if self.holds_for:
            raise ValidationError("job_id", "Celery is running this task. Use Celery's revoke().")
        self.source.running_jobs().stop(job_id)
        return "requested"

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
        restart: bool = False,
    ) -> list[str]:
        """Requeue failed jobs with their retry counts reset, and return their ids.

        Jobs keep their ids, but identical unique jobs are merged. Any other job loses its
        ``msg_id`` if a waiting or running job has the same one. If a job with the same id is
        already waiting or running, the failed job is deleted and its id is not returned. Jobs that
        another process is requeuing are skipped.

        Args:
            ids: The failed jobs to requeue. Other ids are ignored. By default, the oldest failed
                jobs are requeued.
            limit: The maximum number of jobs to requeue without ``ids``, 1 to 1,000,000.
            partition_key: Requeue only this tenant's jobs. Cannot be combined with ``ids``.
            restart: Delete the saved steps of resumable jobs, which would otherwise resume.

        Raises:
            ValidationError: An argument is invalid.
            StoreUnavailable: The database or Redis is unavailable. The exception's ``done`` is
                the number of jobs already requeued.
        """
        checks.check_integer(limit, "limit", 1, MAX_PER_REQUEUE)
        key = checked_key(partition_key)
        if ids is not None and key is not None:
            raise ValidationError("partition_key", "Specify either ids or partition_key, not both.")
        wanted = None if ids is None else checked_ids(ids)
        if restart:
            wanted, key = failed_ids(self, wanted, limit, key), None
            self.source.steps().delete(wanted)
        requeued = requeue_failed(self, wanted, limit, key)
        if requeued and (dispatcher := self.dispatcher) is not None:
            after_commit(self.engine.transaction_alias, partial(dispatcher.dispatch, len(requeued)))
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
        ``parent_id`` is the original's id, and it has no ``msg_id`` and no saved steps.
        Transactions and unique jobs work as for any enqueue.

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
        self.engine.lock_for_writing()
        live = self.engine.live_ids(wanted)
        failed = self.engine.dead_letters([job_id for job_id in wanted if job_id not in live])
        copies = [
            copy_failed_job(job, fresh_id, once)
            for job, fresh_id in zip(failed, new_job_ids(len(failed)), strict=True)
        ]
        return store(self, copies, exempt=Exempt.BACKLOG | Exempt.RERUN | Exempt.SETTINGS)
