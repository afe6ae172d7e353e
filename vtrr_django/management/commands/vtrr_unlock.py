"""The ``vtrr_unlock`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._options import Repeatable, add_noinput_argument, only_value
from vtrr_django.queues.locks.removed_queues import IN_USE_SECONDS, RemovedQueues
from vtrr_django.queues.registry import all_queues


class Command(QueueCommand):
    """Free the locks of a queue that was removed from the settings."""

    help = (
        "Frees the locks that the jobs of a removed queue hold or wait for, so that the jobs of "
        "other queues can run. No job is deleted."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "--queue",
            action=Repeatable,
            required=True,
            metavar="NAME",
            help="A queue that is no longer in the settings. Required.",
        )
        add_noinput_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        name = only_value(options["queue"], "--queue", "queue").strip()
        databases = _with_locks_of(name)
        jobs = pluralize(sum(one.count(name) for one in databases), "job")
        _check_unused(name, databases)
        if options["interactive"]:
            self.confirm(
                "unlock",
                f"This will free the locks of {jobs} in queue {name}. If that queue is used "
                "again, they will run out of turn, and may first wait for up to a day.",
            )
            _check_unused(name, databases)
        ready = pluralize(sum(one.unlock(name) for one in databases), "other job")
        self.info(f"Freed the locks of {jobs} in queue {name}. {ready} can run now.", options)


def _with_locks_of(name: str) -> list[RemovedQueues]:
    """Return the databases in which a removed queue has locks, or raise CommandError."""
    queues = all_queues()
    databases = {queue.config.database: queue.locks.removed_queues for queue in queues}.values()
    if found := [one for one in databases if name in one.names()]:
        return found
    if any(queue.name == name for queue in queues):
        raise CommandError(
            f"Queue {name} is still in the settings. To free a lock, cancel or stop its holder."
        )
    others = ", ".join(other for one in databases for other in one.names()) or "none"
    raise CommandError(f"Queue {name!r} has no locks. Removed queues with locks: {others}.")


def _check_unused(name: str, databases: list[RemovedQueues]) -> None:
    if any(one.is_in_use(name) for one in databases):
        raise CommandError(
            f"Queue {name} has a running job, or has just had a worker. Stop its workers, and wait "
            f"{IN_USE_SECONDS} seconds and until their leases have expired."
        )
