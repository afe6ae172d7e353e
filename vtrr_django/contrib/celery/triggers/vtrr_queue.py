"""``VTRRQueue``, for code that was written for the vtrr-queue library."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from vtrr_django import conf
from vtrr_django.contrib.celery.triggers.reclaim import beat_schedule
from vtrr_django.contrib.celery.triggers.registration import CeleryDispatcher
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import check_queue_name, type_name
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.queues.declared import DECLARATIONS
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.task import BaseTask

DEFAULT_LEASE_SECONDS = 60.0


class _ConfiguredQueue(Queue):
    """A queue that is configured by arguments instead of settings."""

    def __init__(
        self, name: str, config: QueueConfig, app: Any, declaration: VTRRQueue, *, periodic: bool
    ) -> None:
        super().__init__(name, config)
        self._declaration = declaration  # A module may keep only the task.
        self._dispatcher = dispatcher = CeleryDispatcher(self, app, periodic=periodic)
        dispatcher.retries_keep_leases = True

    def _register(self, runnable: BaseTask) -> None:
        first = next(iter(self.runnables), runnable.name)
        if first != runnable.name:
            raise ValueError(
                f"Cannot register {runnable.name!r} because queue {self.name!r} already has the "
                f"task {first!r}. A VTRRQueue can have only one task. Use a separate queue, or "
                "configure this one in settings.VTRR and use get_queue()."
            )
        super()._register(runnable)


@dataclass(frozen=True, slots=True)
class _VTRRQueueLease:
    id: str
    token: str


class VTRRQueue:
    """A fair queue that uses your Redis client and your Celery app.

    In new code, configure the queue in ``settings.VTRR`` and use ``get_queue(name)`` instead.

    Args:
        redis_client: A ``Redis`` or ``RedisCluster`` client. Several queues can share it.
        celery_app: The Celery app whose workers run the task.
        name: 1 to 64 letters, digits, underscores or hyphens. Keys start with ``vtrr:<name>:``.
        celery_queue: The Celery queue for triggers. Use a separate one for each ``VTRRQueue``.
        max_concurrency: The maximum number of triggers waiting in the broker.
        lease_seconds: The length of a lease. It is renewed while its job runs.
        reclaim_interval: Seconds between reclaims by beat. By default, beat doesn't reclaim.
        reclaim_queue: The Celery queue for the reclaim task. Defaults to ``celery_queue``.
        rerun_finished_ids: Whether enqueuing a finished job's id runs it again, as in vtrr-queue.
        min_replicas: The number of Redis replicas that must confirm an enqueue.
        reliable_enqueue: Whether the database keeps each job, in case Redis loses it.

    Attributes:
        queue: The underlying :class:`~vtrr_django.Queue`.

    Raises:
        ConfigurationError: An argument is invalid.
    """

    DEFAULT_MAX_CONCURRENCY = 4

    def __init__(
        self,
        redis_client: Any,
        celery_app: Any,
        *,
        name: str,
        celery_queue: str = "vtrr_queue",
        max_concurrency: int = DEFAULT_MAX_CONCURRENCY,
        lease_seconds: float | timedelta = DEFAULT_LEASE_SECONDS,
        reclaim_interval: float | timedelta | None = None,
        reclaim_queue: str | None = None,
        rerun_finished_ids: bool = False,
        min_replicas: int = 0,
        reliable_enqueue: bool = True,
    ) -> None:
        try:
            check_queue_name(name, "name")
        except ValidationError as error:
            raise ConfigurationError(str(error)) from error
        if not hasattr(redis_client, "execute_command"):
            raise ConfigurationError(
                "redis_client: Must be a redis-py client, such as redis.Redis.from_url(...), not "
                f"{type_name(redis_client)}."
            )
        settings: dict[str, Any] = {
            "ENGINE": "redis",
            "CELERY_QUEUE": celery_queue,
            "MAX_CONCURRENCY": max_concurrency,
            "LEASE_SECONDS": lease_seconds,
            "RECLAIM_QUEUE": reclaim_queue,
            "RERUN_FINISHED_IDS": rerun_finished_ids,
            "MIN_REPLICAS": min_replicas,
            "RELIABLE_ENQUEUE": reliable_enqueue,
            "RETRY": None,  # As in vtrr-queue, only Celery's retry options apply.
        }
        if reclaim_interval is not None:
            settings["RECLAIM_INTERVAL"] = reclaim_interval
        config = conf.parse({"QUEUES": {name: settings}}).queues[name]
        # The engine is created on first use, because it can't be imported before django.setup().
        config = replace(config, options={**config.options, "CLIENT": redis_client})
        self.queue: Queue = _ConfiguredQueue(
            name, config, celery_app, self, periodic=reclaim_interval is not None
        )
        DECLARATIONS.add(self)

    def __repr__(self) -> str:
        return f"<VTRRQueue {self.queue.name!r}>"

    def task(self, fn: Any = None, **options: Any) -> Any:
        """Register the queue's only task. See :meth:`vtrr_django.Queue.task`."""
        decorate: Any = self.queue.task(**options)
        return decorate if fn is None else decorate(fn)

    def ack(self, task_id: str, token: str) -> bool:
        """Mark a leased job as completed. Return False if the lease was lost."""
        return self.queue.ack(_VTRRQueueLease(task_id, token))

    def reclaim(self) -> int:
        """Reclaim expired leases and return their number."""
        return self.queue.reclaim()

    def reclaim_and_dispatch(self) -> int:
        """Call :meth:`reclaim`, then send triggers. Return the number of expired leases."""
        return self.queue.reclaim_and_dispatch()

    def reclaim_beat_schedule(self) -> Mapping[str, Mapping[str, Any]]:
        """Return the reclaim entry, for an app that assigns its own ``beat_schedule``.

        Without ``reclaim_interval``, the interval is 10 seconds.
        """
        return beat_schedule(self.queue)
