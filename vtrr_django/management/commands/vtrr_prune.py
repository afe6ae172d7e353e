"""The ``vtrr_prune`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.management.commands._base import MultiQueueRunner, QueueCommand
from vtrr_django.management.commands._messages import PRUNE_PROGRESS, prune_history
from vtrr_django.management.commands._options import add_queues_argument, select_queues


class Command(QueueCommand):
    """Prune the history of finished jobs."""

    help = (
        "Deletes the oldest completed and failed jobs that exceed COMPLETED_RETENTION and "
        "FAILED_RETENTION, except those that PARTITION_RETENTION keeps for each tenant. "
        "Also deletes all those that are older than HISTORY_TTL, if that is set. "
        "Workers do this every minute. Jobs that finished in the last two "
        "minutes are kept, except completed jobs if COMPLETED_RETENTION is 0. If one queue is "
        "unavailable, the others are still pruned and the exit status is 1."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        runner = MultiQueueRunner(select_queues(options["queue"]))
        runner.run(lambda queue: self.info(prune_history(queue), options), *PRUNE_PROGRESS)
        runner.raise_errors()
