"""``vtrr_purge``: remove all jobs that wait."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import (
    QueueCommand,
    add_partition_argument,
    add_queue_argument,
    chosen_queue,
    of_partition,
    waiting,
)


class Command(QueueCommand):
    """Purge a queue or one partition of it, once somebody has agreed to it."""

    what, did = "job", "deleted"
    help = (
        "Permanently deletes all waiting (ready or scheduled) jobs of a queue or one tenant. "
        "Running jobs will finish. Completed and failed jobs are kept."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        """Declare the options."""
        add_queue_argument(parser)
        add_partition_argument(parser)
        parser.add_argument(
            "--noinput",
            "--no-input",
            action="store_false",
            dest="interactive",
            help="Do not prompt for confirmation.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Ask, purge, and say how many are gone."""
        queue, key = chosen_queue(options["queue"]), options["partition"]
        self.warn_if_unknown(queue, key, options)
        if options["interactive"]:
            ready, scheduled = waiting(queue, key)
            if not ready + scheduled:
                self.say(f"There are no waiting jobs for {of_partition(key, queue)}.", options)
                return
            self._ask(
                f"This will permanently delete {pluralize(ready + scheduled, 'job')} ({ready:,} "
                f"ready, {scheduled:,} scheduled) from {of_partition(key, queue)}, plus any that "
                "are enqueued in the meantime."
            )
        removed = queue.purge(key)
        self.say(f"Deleted {pluralize(removed, 'job')} from {of_partition(key, queue)}.", options)

    def _ask(self, what: str) -> None:
        self.stdout.write(what)
        try:
            answer = input("Type 'yes' to continue, or 'no' to cancel: ")
        except EOFError:
            raise CommandError(
                "Could not read a confirmation. Use --no-input to purge without one."
            ) from None
        if answer.strip().lower() != "yes":
            raise CommandError("Purge cancelled.")
