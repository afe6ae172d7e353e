"""Connect a queue to its settings, its engine and Celery."""

from __future__ import annotations

import logging
from abc import abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import TYPE_CHECKING, cast

from django.apps import apps
from django.conf import settings
from django.utils.module_loading import import_string

from vtrr_django import conf
from vtrr_django.conf.task_backends import allows_queue
from vtrr_django.db.store import Store
from vtrr_django.domain.forks import fork_safe_lock
from vtrr_django.domain.job import NewJob, Reclaimed
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.queues.enqueuing import events
from vtrr_django.queues.enqueuing.dispatch import Dispatcher, load_dispatcher
from vtrr_django.queues.enqueuing.isolation import Isolation, StandIn, current_isolation
from vtrr_django.queues.enqueuing.reclaimed_stops import record_if_stopped
from vtrr_django.queues.limits.controls import QueueLimits
from vtrr_django.queues.limits.plans import look_up_plans
from vtrr_django.queues.stats.recorder import Recorder
from vtrr_django.queues.unique.merging import settle_requeued
from vtrr_django.tasks.registry import TaskRegistry
from vtrr_django.tasks.task import BaseTask

if TYPE_CHECKING:
    from vtrr_django.engines.sql.engine import SQLEngine
    from vtrr_django.queues.locks.queue_locks import QueueLocks

logger = logging.getLogger("vtrr_django.queue")

_unattached: dict[BaseQueue, None] = {}
"""Queues whose tasks were registered before our app's ``ready()``."""

_is_ready = False


class BaseQueue(TaskRegistry):
    """The part of ``Queue`` that creates its engine and its Celery trigger sender on first use."""

    def __init__(self, name: str, config: QueueConfig | None = None) -> None:
        super().__init__(name)
        self._fixed_config = config
        self._engine: Engine | None = None
        self._dispatcher: Dispatcher | None = None
        self._lock = fork_safe_lock()
        self.has_django_tasks = False  # Set once a Django task is enqueued or found here.
        self.recorder = Recorder()
        self.limits = QueueLimits(self)
        self._holds_for: Callable[[], str] | None = None
        self._held_config: tuple[QueueConfig, QueueConfig] | None = None

    def __repr__(self) -> str:
        return f"<Queue {self.name!r}>"

    @property
    def config(self) -> QueueConfig:
        """The queue's current settings.

        Raises:
            UnknownQueueError: The queue is not configured.
            ConfigurationError: ``settings.VTRR`` is invalid.
        """
        config = self._fixed_config or conf.get_config(self.name)
        if self._holds_for is None:
            return config
        # With make_fair(), the worker counts starts instead, so an unstarted task never fails.
        # A started one must not be restored, and run again.
        if (held := self._held_config) is None or held[0] is not config:
            own = replace(config, max_timeouts=None, heartbeat=True, reliable_enqueue=False)
            held = self._held_config = config, own
        return held[1]

    @property
    def is_in_settings(self) -> bool:
        return self._fixed_config is None

    @property
    def has_tasks(self) -> bool:
        """Whether a task or handler is registered, or Django's tasks may use the queue."""
        return bool(self._runnables) or self.has_django_tasks or allows_queue(self.name)

    @property
    def declared_config(self) -> QueueConfig:
        # Importing a task must not fail, so an unknown queue is only reported on first use.
        return self._fixed_config or conf.declared_settings().queues.get(self.name) or QueueConfig()

    @property
    def engine(self) -> Engine:
        """The storage engine. It is recreated when the settings change, and replaced in tests."""
        config = self.config
        if (isolation := current_isolation()) is not None:
            return self._isolated_engine(isolation, config)
        engine = self._engine
        if engine is None or engine.config is not config:
            with self._lock:
                engine = self._engine
                if engine is None or engine.config is not config:
                    engine = self._engine = self._new_engine(config)
        return engine

    def _isolated_engine(self, isolation: Isolation, config: QueueConfig) -> Engine:
        with self._lock:
            found = isolation.stand_ins.get(self)
            if found is None or not found.is_current(config):
                engine = self._new_engine(isolation.engine_config(config))
                found = isolation.stand_ins[self] = StandIn(engine, config, settings.CACHES)
            return found.engine

    @abstractmethod
    def sibling(self, name: str) -> BaseQueue:
        """Return the queue with this name, which may be this queue."""

    @abstractmethod
    def _restore_jobs(self, seconds: float) -> None:
        """Continue the rebuild of a Redis queue for about this long."""

    def other_queue_with(self, task_name: str) -> str | None:
        """Return the name of a queue that has a task which this one lacks, if there is one."""
        if not self.is_in_settings or self.resolve(task_name) is not None:
            return None
        names = conf.declared_settings().queues
        return next((name for name in names if self.sibling(name).resolve(task_name)), None)

    @cached_property
    def locks(self) -> QueueLocks:
        """The object that keeps the locks of the queue's jobs. It is not a public interface."""
        from vtrr_django.queues.locks.queue_locks import QueueLocks  # noqa: PLC0415 - it imports models

        return QueueLocks(self)

    def _database(self) -> Store:
        return Store(self.config.database)

    def merged_into(self, ids: Sequence[str]) -> dict[str, str]:
        """Map those ids whose unique jobs were merged to the jobs that have replaced them."""
        from vtrr_django.engines.shared.running_jobs import RunningJobs  # noqa: PLC0415 - it imports models

        return RunningJobs(self.engine, self._database()).merged_into(ids)

    def _new_engine(self, config: QueueConfig) -> Engine:
        engine = engine_class(config.engine)(self.name, config)
        engine.on_reclaimed = self._on_reclaimed
        engine.on_requeued = self._on_requeued
        engine.on_removed = lambda ids: self.locks.removed(ids)  # noqa: PLW0108 - it is lazy
        engine.on_left_undone = self._on_cleanup_failed
        engine.on_rebuilding = self._restore_jobs
        engine.shares_of = self.limits.shares_of
        engine.on_unknown_plans = partial(look_up_plans, engine)
        engine.holds_messages = lambda: self._holds_for is not None
        return engine

    def _on_reclaimed(self, jobs: Sequence[Reclaimed]) -> None:
        jobs = [record_if_stopped(self.engine, job) for job in jobs]
        self.recorder.reclaimed(jobs)
        self.locks.removed([job.job_id for job in jobs if job.dead])
        events.reclaimed(self, self.engine, jobs)

    def _on_requeued(self, jobs: Sequence[NewJob]) -> None:
        self.locks.requeued(jobs)
        settle_requeued(self.engine, jobs)

    def _on_cleanup_failed(self, error: Exception) -> None:
        logger.warning(
            "Cleanup failed on queue %s after jobs were leased or finished. The next reclaim "
            "will complete it. Error: %s",
            self.name,
            error,
            exc_info=error,
        )

    @property
    def dispatcher(self) -> Dispatcher | None:
        """The object that sends Celery triggers, or None if ``vtrr_worker`` runs the queue.

        Raises:
            ConfigurationError: The queue needs Celery, which is not installed.
        """
        if self.config.celery_queue is None:
            return None
        real, isolation = self._get_dispatcher(), current_isolation()
        return real if isolation is None else isolation.dispatcher(real)

    def require_celery(self) -> None:
        """Raise ConfigurationError if the queue needs Celery but lacks it. Do so before a write."""
        _ = self.dispatcher

    def _get_dispatcher(self) -> Dispatcher:
        if self._dispatcher is None:
            with self._lock:
                if self._dispatcher is None:
                    self._dispatcher = load_dispatcher(self)
        return self._dispatcher

    @property
    def holds_for(self) -> str | None:
        """The Celery queue whose messages ``make_fair()`` stores in this queue, or None."""
        return None if self._holds_for is None else self._holds_for()

    def hold_for(self, celery_queue: Callable[[], str] | None) -> None:
        """Set the function that names the Celery queue whose messages ``make_fair()`` puts here."""
        self._holds_for = celery_queue  # It is called later, once the settings have loaded.

    def attach(self) -> None:
        """Register the queue's tasks with Celery, if Celery runs the queue.

        This happens automatically once the apps are ready. It is safe to call again.

        Raises:
            ValueError: Another Celery task has one of their names or aliases.
        """
        if self.declared_config.celery_queue is not None and self._runnables:
            self._get_dispatcher().attach()

    def _register(self, runnable: BaseTask) -> None:
        super()._register(runnable)
        if apps.ready:
            self.attach()
            return
        _unattached[self] = None  # The settings may not be loaded yet.
        if _is_ready:  # The ready() of a later app has imported the task.
            attach_all()


def attach_all() -> None:
    """Register with Celery the tasks that were defined before the apps were ready."""
    global _is_ready  # noqa: PLW0603 - a process loads its apps once
    _is_ready = True
    while _unattached:
        queue, _ = _unattached.popitem()
        # The system checks and the queue's first use report invalid settings.
        with suppress(ConfigurationError):
            queue.attach()


def engine_class(name: str) -> type[Engine]:
    """Import the class that an ``ENGINE`` setting names, or raise a ConfigurationError."""
    try:
        return cast("type[Engine]", import_string(conf.ENGINES[name]))
    except ImportError as error:
        raise ConfigurationError(
            f"ENGINE {name!r} needs a package that could not be imported. Error: {error}"
        ) from error


def require_database(queue: BaseQueue) -> SQLEngine:
    """Return the queue's engine, or raise ValidationError if it cannot run atomic tasks."""
    # In tests, a Redis queue has a database engine, but it must still be rejected.
    if queue.config.engine == "redis":
        raise ValidationError(
            "atomic",
            f"Queue {queue.name!r} is not stored in a database, so a job's writes and its "
            "completion cannot share a transaction. Use a queue whose ENGINE is 'orm'.",
        )
    return cast("SQLEngine", queue.engine)
