"""The ``vtrr_resume`` command."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.management.commands._base import (
    QueueCommand,
    add_partition_argument,
    add_queue_argument,
    describe_backlog,
    describe_scope,
    select_queue,
)


class Command(QueueCommand):
    """Resume a queue or one tenant."""

    progress = ("", "resumed")
    help = (
        "Resumes a paused queue or tenant. Resuming a queue does not resume tenants that were "
        "paused individually."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queue_argument(parser)
        add_partition_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        queue, key = select_queue(options["queue"]), options["partition"]
        self.warn_if_unknown(queue, key, options)
        queue.resume(key)
        self.info(f"Resumed {describe_scope(key, queue)}. {describe_backlog(queue, key)}", options)
        with suppress(StoreUnavailable):  # Resuming succeeded, and these hints are optional.
            if key is not None and queue.stats()["paused"]:
                self.info(
                    f"Queue {queue.name} is still paused. To resume it, run vtrr_resume without "
                    "--partition.",
                    options,
                )
            if key is None and any(tenant.paused and tenant.ready for tenant in queue.partitions()):
                self.info(
                    "Some tenants are still paused. List them with vtrr_stats --partitions, and "
                    "resume each with --partition.",
                    options,
                )
