"""The ``vtrr_resume`` command."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.management.commands._base import PauseCommand
from vtrr_django.management.commands._messages import (
    describe_backlog,
    describe_recovery,
    describe_scope,
    describe_throttle,
)
from vtrr_django.management.commands._tasks import add_task_argument, for_each_task, refuse_tenant
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.queue import Queue, get_queue


class Command(PauseCommand):
    """Resume a queue, a tenant or a task."""

    progress = ("", "resumed")
    help = (
        "Resumes a paused or throttled queue, tenant or task. Resuming a queue does not resume "
        "tenants or tasks that were paused or throttled individually. Rates still apply."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        add_task_argument(
            parser, "Resume only this task. You can omit its module. Can be repeated."
        )

    def handle(self, *args: Any, **options: Any) -> None:
        refuse_tenant(options)
        if options.get("task") is not None:
            for_each_task(options, lambda *task: self.info(_resume_task(*task), options))
            return
        runner, keys = self.select_several(options)

        def resume(queue: Queue) -> None:
            for key in keys:
                self.info(_resume(queue, key), options)

        runner.run(resume, *self.progress)
        runner.run(lambda queue: self._print_hints(queue, keys, options))
        runner.raise_errors()

    def _print_hints(self, queue: Queue, keys: Sequence[Any], options: dict[str, Any]) -> None:
        with suppress(StoreUnavailable):  # Resuming succeeded, and these hints are optional.
            for hint in _queue_hints(queue) if keys == [None] else _tenant_hints(queue, keys):
                self.info(hint, options)


def _resume(queue: Queue, key: str | None) -> str:
    scope = describe_scope(key, queue)
    queue.engine.verify()
    if _needs_resuming(queue, key):
        result = f"Resumed {scope}."
    else:
        result = f"Nothing changed, because {scope} is not paused or throttled."
    queue.resume(or_all(key))  # In either case, because an earlier call may have failed partway.
    return f"{result} {describe_backlog(queue, key)}"


def _resume_task(queue: Queue, name: str) -> str:
    queue.engine.verify()
    pauses = queue.engine.task_pauses()
    queue.resume_task(name)
    if not (is_paused(queue, pauses, name) or pauses.resume_id):
        return f"Nothing changed, because task {name} in queue {queue.name} is not paused."
    result = f"Resumed task {name} in queue {queue.name}."
    if queue.engine.status().paused:
        result += " The queue is still paused. To resume it, run vtrr_resume without --task."
    return result


def _needs_resuming(queue: Queue, key: str | None) -> bool:
    try:
        if key is not None:
            return any(tenant.paused or tenant.throttled_until for tenant in queue.partitions(key))
        stats, limiter = queue.engine.status(), queue.limits.limiter
        return bool(stats.paused or stats.is_throttled or (limiter and limiter.has_debt()))
    except StoreUnavailable:
        return True


def _tenant_hints(queue: Queue, keys: Sequence[str]) -> Iterator[str]:
    """Yield what still holds back these tenants' jobs."""
    stats = queue.engine.status()
    if stats.paused or stats.is_throttled:
        state = "paused" if stats.paused else describe_throttle(stats)
        yield (
            f"Queue {queue.name} is still {state}. To resume it, run vtrr_resume without --tenant."
        )
    for key in keys:
        for tenant in queue.partitions(key):
            if tenant.rate:
                yield f"The rate of {tenant.rate} still applies to {describe_scope(key, queue)}."


def _queue_hints(queue: Queue) -> Iterator[str]:
    """Yield what still holds back the jobs of a queue, and of those that share its rate."""
    if recovery := describe_recovery(queue.name, queue.engine.status()):
        yield recovery
    waiting = [tenant for tenant in queue.partitions() if tenant.ready or tenant.scheduled]
    held = [tenant for tenant in waiting if tenant.paused or tenant.throttled_until]
    if held:
        states = sorted({"paused" if tenant.paused else "throttled" for tenant in held})
        yield (
            f"Some tenants in queue {queue.name} are still {' or '.join(states)}. List them with "
            "vtrr_stats --tenants, and resume each with --tenant."
        )
    if tasks := queue.paused_tasks():
        yield (
            f"These tasks in queue {queue.name} are still paused: {', '.join(tasks)}. Resume each "
            "with --task."
        )
    if (rate := queue.config.rate) is not None:
        yield f"The rate of {rate.rate} still applies to queue {queue.name}."
        for name in rate.queues:
            if throttle := describe_throttle(get_queue(name).engine.status()):
                yield f"Queue {name} shares the rate, and is still {throttle}."
