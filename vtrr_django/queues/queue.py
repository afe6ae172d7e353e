"""The public ``Queue`` class. It validates input, and delegates to the object for each feature."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import tzinfo
from typing import Any

from asgiref.sync import sync_to_async

from vtrr_django.conf import DEFAULT_QUEUE, get_settings
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.domain.job.explanation import Explanation
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.turns import in_turns
from vtrr_django.domain.values import Duration, Key, check_queue_name
from vtrr_django.engines.base import add_up_pruned
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.worker_id import process_worker_id
from vtrr_django.queues.controls import ControlMixin
from vtrr_django.queues.enqueuing.enqueue import enqueue, store_each
from vtrr_django.queues.explain import explain
from vtrr_django.queues.leasing.source import LocalSource
from vtrr_django.queues.schedules.schedule import Schedule
from vtrr_django.queues.schedules.scheduler import Scheduler
from vtrr_django.queues.tenant import TenantQueue
from vtrr_django.tasks.finish import FinishMixin, Leased, renewal
from vtrr_django.tasks.items import Items
from vtrr_django.tasks.task import Task
from vtrr_django.worker.worker import Worker

MAX_PER_LEASE = 1000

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


class Queue(ControlMixin, FinishMixin):
    """A job queue that shares workers fairly between tenants. Get one with ``get_queue(name)``.

    The API calls a tenant a partition and identifies it by its ``partition_key``.
    """

    def __init__(self, name: str, config: QueueConfig | None = None) -> None:
        super().__init__(name, config)
        self.source = LocalSource(self, self)
        self.scheduler = Scheduler(self)

    def sibling(self, name: str) -> Queue:
        return self if name == self.name else get_queue(name)

    def _restore_jobs(self, seconds: float) -> None:
        self.source.sender.send(seconds, even_in_tests=True)

    @property
    def propagators(self) -> Sequence[Propagator]:
        """The entries of ``VTRR["CONTEXT"]``."""
        return get_settings().context

    def for_tenant(self, partition_key: Key) -> TenantQueue:
        """Return a view of the queue that can only show and change this tenant's work.

        Raises:
            ValidationError: The key is None, "" or otherwise invalid.
        """
        return TenantQueue(self, partition_key)

    def explain(self, job_id: Key) -> Explanation | None:
        """Return why a job is waiting and when it may start, or None if the job is unknown."""
        return explain(self, job_id)

    async def aexplain(self, job_id: Key) -> Explanation | None:
        """Asynchronous version of :meth:`explain`."""
        return await sync_to_async(self.explain)(job_id)

    # Enqueuing

    def put(self, task: Task | None, items: Items, partition_key: Key, **options: Any) -> list[str]:
        return enqueue(self, items, task=task, partition_key=partition_key, **options)

    def put_each(self, name: str, items: Sequence[tuple[str, Mapping[str, Any]]]) -> list[str]:
        """Validate jobs for many tenants, enqueue them in chunks and return their ids.

        Args:
            name: The task or message name. Arguments are not checked against its signature.
            items: Pairs of a partition key and a dict as in :meth:`Task.queue`.

        Raises:
            ValidationError: An item is invalid. Nothing was stored.
            QuotaExceeded: A tenant's jobs were skipped. Those of all tenants within their limits
                were stored, and the exception's ``done`` is their number.
            ConfigurationError: The same, because a function in the settings failed for a tenant.
            DuplicateJobError: The same, because a different job has an ``id`` or ``msg_id``.
            StoreUnavailable: The database or Redis is unavailable. Earlier chunks were stored.
        """
        named = [{**item, "task": name, "partition_key": key} for key, item in items]
        with self.build(named) as jobs:
            return store_each(self, jobs)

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
        seconds = self.source.lease_seconds(lease_seconds)
        return self.source.lease(LeaseRequest((), n, worker_id, seconds)).jobs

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
        """Reclaim expired leases, make due jobs ready, send unsent jobs and repair locks.

        Return the number of expired leases.
        """
        return self._reclaim(dispatch=False)

    def reclaim_and_dispatch(self) -> int:
        """Call :meth:`reclaim`, then send triggers for ready jobs if Celery runs the queue.

        Return the number of expired leases.
        """
        return self._reclaim(dispatch=True)

    def _reclaim(self, *, dispatch: bool) -> int:
        count = self.source.reclaim_before(math.inf, dispatch=dispatch)
        self.source.sender.send_all()
        self.locks.repair_after_commit()
        return count

    def archive(self) -> int:
        """Move finished jobs from Redis to the history tables and return their number.

        Workers call this every second. Database queues write their history immediately.
        """
        return self.engine.archive()

    def prune(self) -> dict[str, int]:
        """Trim history to the retention settings; return ``{"completed": n, "failed": m}``."""
        return add_up_pruned(in_turns("prune", self._prune_in_chunks()))

    def _prune_in_chunks(self) -> Iterator[Mapping[str, int]]:
        from vtrr_django.queues.history_ttl import expire_history

        yield from expire_history(self)
        yield from self.engine.prune_in_chunks()
        for rows in (self.source.running_jobs(), self.source.step_store(), self._batches()):
            yield from ({} for _ in rows.prune())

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
        from vtrr_django.queues.stats.writer import TOP_BACKLOGS, StatsReport, Writer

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

    def erase(self, partition_key: Key, *, timeout: Duration | None = None) -> Erasure:
        """Permanently delete a tenant's jobs, history, results, statistics and settings.

        If some of its jobs are running, the tenant stays paused so that no others start. Call this
        again until the result's ``done`` is true. It ignores other queues, whose jobs can enqueue
        more here, so use the ``vtrr_erase`` command if the tenant has jobs in several.

        Args:
            partition_key: The tenant. It must not be None or "".
            timeout: Stop after the first chunk that ends this many seconds from now.

        Raises:
            ValidationError: An argument is invalid, or a job tried to erase its own tenant.
            ConfigurationError: The tenant also has jobs in a store that the queue used before.
            TransactionManagementError: A transaction is open on the queue's database.
            StoreUnavailable: The database or Redis is unavailable. Call this again later.
        """
        from vtrr_django.queues.erase import Eraser  # It imports models.

        eraser = Eraser([self], partition_key, timeout)
        eraser.run()
        return eraser.result(self)
