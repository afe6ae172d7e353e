"""Checks for lease durations, time limits and concurrency limits."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

from django.core import checks
from django.core.checks import CheckMessage, Error
from django.utils.module_loading import import_string

from vtrr_django.checks.utils import configured_queues, queue_path, without_repeats
from vtrr_django.conf import get_settings
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.queues.queue import get_queue
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.tasks.task import BaseTask

SHORT_LEASE = 5.0
"""Below this many seconds, a brief pause of a process or store can let a lease expire."""


@without_repeats
def check_leases(**kwargs: Any) -> Iterator[CheckMessage]:
    """W002: Leases are too short to renew reliably. W003: Reclaim runs too rarely."""
    for name, config in configured_queues():
        if config.heartbeat and config.lease_seconds < SHORT_LEASE:
            yield checks.Warning(
                f"Leases last only {config.lease_seconds:g} s and are renewed every "
                f"{config.lease_seconds / 3:.1f} s. A brief delay can let a lease expire, so "
                "its job would run twice.",
                hint=f"Set LEASE_SECONDS to at least {SHORT_LEASE:g}. The default is 60.",
                obj=queue_path(name, "LEASE_SECONDS"),
                id="vtrr.W002",
            )
        if config.reclaim_interval > config.lease_seconds:
            yield checks.Warning(
                f"Leases last {config.lease_seconds:g} s, but expired leases are reclaimed "
                f"only every {config.reclaim_interval:g} s. If a worker dies, its jobs can "
                f"wait up to {config.lease_seconds + config.reclaim_interval:g} s.",
                hint="Use a RECLAIM_INTERVAL shorter than LEASE_SECONDS.",
                obj=queue_path(name, "RECLAIM_INTERVAL"),
                id="vtrr.W003",
            )


@without_repeats
def check_limits(**kwargs: Any) -> Iterator[CheckMessage]:
    """W004: ``PARTITION_LIMIT`` can never be reached."""
    for name, config in configured_queues():
        limit, maximum = config.partition_limit, config.max_concurrency - config.reserve
        # Without RESERVE, MAX_CONCURRENCY only limits the number of waiting Celery triggers.
        if config.reserve and isinstance(limit, int) and limit > maximum:
            yield checks.Warning(
                f"No tenant can reach the concurrency limit of {limit}, because "
                f"MAX_CONCURRENCY ({config.max_concurrency}) minus RESERVE ({config.reserve}) "
                f"is {maximum}.",
                hint=(
                    f"Set PARTITION_LIMIT to {maximum} or less, raise MAX_CONCURRENCY, or "
                    "lower RESERVE."
                ),
                obj=queue_path(name, "PARTITION_LIMIT"),
                id="vtrr.W004",
            )


def check_time_limits() -> Iterator[CheckMessage]:
    """E009: Without a heartbeat, a task can outlive its lease and run twice."""
    for name, config in configured_queues():
        for task in () if config.heartbeat else _tasks(name):
            hard, soft = _limits(config, task)
            if soft is None or hard is None or not soft < hard < config.lease_seconds:
                yield Error(
                    f"Task {task.name} may outlive its lease and run twice. It needs "
                    f"soft_time_limit < time_limit < LEASE_SECONDS, but the values are {soft}, "
                    f"{hard}, {config.lease_seconds:g}.",
                    hint=f"HEARTBEAT is False for queue {name!r}, so leases are not renewed. Set "
                    "both time limits on the task or the queue, raise LEASE_SECONDS, or set "
                    "HEARTBEAT to True.",
                    obj=queue_path(name, "HEARTBEAT"),
                    id="vtrr.E009",
                )


def _tasks(name: str) -> list[BaseTask]:
    queue = get_queue(name)
    tasks = list(queue.runnables.values())
    if get_settings().django_tasks and not tasks and not queue.holds_for:
        tasks.append(BaseTask(queue, "@task", TaskOptions()))  # These have the queue's limits.
    return tasks


def _limits(config: QueueConfig, task: BaseTask) -> tuple[float | None, float | None]:
    """Return a task's hard and soft time limits, including Celery's defaults."""
    if config.celery_queue is None or find_spec("celery") is None:
        return task.time_limit, task.soft_time_limit
    found: tuple[float | None, float | None] = import_string(
        "vtrr_django.contrib.celery.inspect.limits"
    )(task)
    return found
