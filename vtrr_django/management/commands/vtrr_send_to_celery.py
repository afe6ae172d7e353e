"""The ``vtrr_send_to_celery`` command."""

from __future__ import annotations

from collections import Counter
from importlib import import_module
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._options import add_queues_argument, select_queues
from vtrr_django.queues.registry import all_queues
from vtrr_django.queues.reports import orphans


class Command(QueueCommand):
    """Publish the Celery messages that ``make_fair()`` has stored."""

    help = (
        "Publishes the Celery messages that make_fair() has stored to the broker, and removes them "
        "from their queues. Run this after removing make_fair() from your project."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        try:
            way_back = import_module("vtrr_django.contrib.celery.fair.way_back")
        except ImportError as error:
            raise CommandError(f"Celery could not be imported: {error}") from error
        unfinished = []
        others = [] if options["queue"] else way_back.unconfigured_queues()
        queues = select_queues(options["queue"]) if options["queue"] else all_queues()
        for queue in [*queues, *others]:
            counts: Counter[str] = Counter()
            try:
                for result in way_back.send_to_broker(queue):
                    counts[result] += 1
            finally:
                sent = pluralize(counts["sent"], "message")
                self.info(f"Sent {sent} from queue {queue.name} to the broker.", options)
            if counts["failed"]:
                self.warn(
                    f"{pluralize(counts['failed'], 'job')} had started on a worker that stopped, "
                    "and failed. To send such a job, requeue it and run this command again.",
                    options,
                )
            if counts["held"]:
                unfinished.append(f"{pluralize(counts['held'], 'message')} in queue {queue.name}")
        if not options["queue"]:  # They may be another project's, so they are not sent.
            for sentence in orphans.warnings(orphans.find(all_queues())):
                self.warn(sentence, options)
        if unfinished:
            raise CommandError(
                f"Could not send {', '.join(unfinished)}. Resume paused queues and tenants, wait "
                "for running jobs to end or their leases to expire, and run this command again."
            )
