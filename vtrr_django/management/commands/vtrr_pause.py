"""The ``vtrr_pause`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.management.commands._base import PauseCommand
from vtrr_django.management.commands._messages import describe_backlog, describe_scope
from vtrr_django.management.commands._tasks import add_task_argument, for_each_task, refuse_tenant
from vtrr_django.queues.all_tenants import or_all
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.queue import Queue


class Command(PauseCommand):
    """Pause a queue, a tenant or a task."""

    progress = ("", "paused")
    help = (
        "Pauses a queue, a tenant or a task. Running jobs will finish. No new jobs will start "
        "until you run vtrr_resume. Jobs can still be enqueued."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        add_task_argument(parser, "Pause only this task. You can omit its module. Can be repeated.")

    def handle(self, *args: Any, **options: Any) -> None:
        refuse_tenant(options)
        if options.get("task") is not None:
            for_each_task(options, lambda *task: self.info(_pause_task(*task), options))
            return
        runner, keys = self.select_several(options)

        def pause(queue: Queue) -> None:
            for key in keys:
                self.info(_pause(queue, key), options)

        runner.run(pause, *self.progress)
        runner.raise_errors()


def _pause(queue: Queue, key: str | None) -> str:
    scope = describe_scope(key, queue)
    if _is_paused(queue, key):
        result = f"Nothing changed, because {scope} is already paused."
    else:
        result = f"Paused {scope}. Running jobs will finish. No new jobs will start."
    queue.pause(or_all(key))  # In either case, because an earlier call may have failed partway.
    return f"{result}\n{describe_backlog(queue, key)}"


def _pause_task(queue: Queue, name: str) -> str:
    was_paused = is_paused(queue, queue.engine.task_pauses(), name)
    queue.pause_task(name)
    if was_paused:
        return f"Nothing changed, because task {name} in queue {queue.name} is already paused."
    return (
        f"Paused task {name} in queue {queue.name}. Its running jobs will finish, and no others "
        "will start."
    )


def _is_paused(queue: Queue, key: str | None) -> bool:
    try:
        if key is None:
            return queue.engine.status().paused
        return any(tenant.paused for tenant in queue.partitions(key))
    except StoreUnavailable:
        return False
