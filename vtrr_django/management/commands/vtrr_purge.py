"""The ``vtrr_purge`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.calls.all_tenants import or_all
from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import TenantCommand
from vtrr_django.management.commands._messages import count_waiting, describe_scope
from vtrr_django.management.commands._options import add_noinput_argument
from vtrr_django.queues import left_behind, unsent
from vtrr_django.queues.queue import Queue
from vtrr_django.reports import orphans


class Command(TenantCommand):
    """Delete the waiting jobs of a queue or one tenant."""

    progress = ("job", "deleted")
    help = (
        "Permanently deletes all waiting (ready or scheduled) jobs of a queue or one tenant. "
        "Running jobs will finish. Completed and failed jobs are kept."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument(
            "--orphaned",
            action="store_true",
            help="Instead, give up the jobs and settings in the stores that the queue used before.",
        )
        add_noinput_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        queue, key = self.select(options)
        if options.get("orphaned"):
            if key is not None:
                raise CommandError("--orphaned applies to a whole queue, so omit --tenant.")
            self._purge_orphaned(queue, options)
            return
        if options["interactive"]:
            ready, scheduled = count_waiting(queue, key)
            ready += unsent.count(queue, key)
            if not ready + scheduled:
                self.info(f"There are no waiting jobs for {describe_scope(key, queue)}.", options)
                return
            self.confirm(
                "purge",
                f"This will permanently delete {pluralize(ready + scheduled, 'job')} ({ready:,} "
                f"ready, {scheduled:,} scheduled) from {describe_scope(key, queue)}, plus any that "
                "are enqueued in the meantime.",
            )
        removed = queue.purge(or_all(key))
        self.info(
            f"Deleted {pluralize(removed, 'job')} from {describe_scope(key, queue)}.", options
        )

    def _purge_orphaned(self, queue: Queue, options: dict[str, Any]) -> None:
        kept = left_behind.place(queue.engine.store_id, queue.config.database)
        if options["interactive"] and (found := left_behind.find([queue.engine], with_empty=True)):
            self.confirm(
                "purge",
                f"{' '.join(map(orphans.describe, found))} This will permanently give up all of "
                f"that, and keep only {kept}. The other jobs count as cancelled, and lose their "
                "saved steps and locks.",
            )
        jobs = pluralize(left_behind.purge(queue), "orphaned job")
        self.info(f"Deleted {jobs}. Queue {queue.name} now uses only {kept}.", options)
