"""The ``vtrr_prune`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.management.commands._base import (
    PRUNED,
    EachQueue,
    QueueCommand,
    add_queues_argument,
    chosen_queues,
    pruned,
)


class Command(QueueCommand):
    """Prune the history of finished jobs."""

    help = (
        "Deletes the oldest completed and failed jobs that exceed COMPLETED_RETENTION and "
        "FAILED_RETENTION. Workers do this every minute. Jobs that finished in the last two "
        "minutes are kept, except completed jobs if COMPLETED_RETENTION is 0. If one queue is "
        "unavailable, the others are still pruned and the exit status is 1."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        each = EachQueue(chosen_queues(options["queue"]))
        each.do(lambda queue: self.say(pruned(queue), options), *PRUNED)
        each.complain()
