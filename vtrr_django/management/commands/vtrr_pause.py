"""The ``vtrr_pause`` command."""

from __future__ import annotations

from typing import Any

from vtrr_django.domain.calls.all_tenants import or_all
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.management.commands._base import PauseCommand
from vtrr_django.management.commands._messages import describe_backlog, describe_scope
from vtrr_django.queues.queue import Queue


class Command(PauseCommand):
    """Pause a queue or one tenant."""

    progress = ("", "paused")
    help = (
        "Pauses a queue or one tenant. Running jobs will finish. No new jobs will start until you "
        "run vtrr_resume. Jobs can still be enqueued."
    )

    def handle(self, *args: Any, **options: Any) -> None:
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


def _is_paused(queue: Queue, key: str | None) -> bool:
    try:
        if key is None:
            return queue.engine.depth().paused
        return any(tenant.paused for tenant in queue.partitions(key))
    except StoreUnavailable:
        return False
