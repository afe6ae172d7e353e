"""The ``vtrr_cancel`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._options import add_queue_argument, select_queue


class Command(QueueCommand):
    """Cancel waiting jobs by id."""

    progress = ("job", "cancelled")
    help = (
        "Cancels waiting (ready or scheduled) jobs by id. Running jobs cannot be cancelled. Exits "
        "with status 1 if any job was not cancelled."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "ids", nargs="+", type=str.strip, metavar="ID", help="The ids of the jobs to cancel."
        )
        add_queue_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        queue = select_queue(options["queue"])
        done = queue.cancel(options["ids"])
        self.info(f"Cancelled {pluralize(len(done), 'job')} in queue {queue.name}.", options)
        missed = sorted(set(options["ids"]) - set(done))
        if missed:
            raise CommandError(
                f"These ids were not cancelled: {', '.join(map(repr, missed))}. "
                f"They are not waiting jobs in queue {queue.name}."
            )
