"""The ``vtrr_pause`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.management.commands._base import (
    QueueCommand,
    add_partition_argument,
    add_queue_argument,
    describe_backlog,
    describe_scope,
    select_queue,
)


class Command(QueueCommand):
    """Pause a queue or one tenant."""

    progress = ("", "paused")
    help = (
        "Pauses a queue or one tenant. Running jobs will finish. No new jobs will start until you "
        "run vtrr_resume. Jobs can still be enqueued."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queue_argument(parser)
        add_partition_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        queue, key = select_queue(options["queue"]), options["partition"]
        self.warn_if_unknown(queue, key, options)
        queue.pause(key)
        self.info(
            f"Paused {describe_scope(key, queue)}. Running jobs will finish. No new jobs will "
            "start.\n"
            f"{describe_backlog(queue, key)}",
            options,
        )
