"""The ``vtrr_take_over`` command."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import QueueTaken
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._options import add_queue_argument, select_queue

if TYPE_CHECKING:
    from vtrr_django.engines.redis.engine import RedisEngine


class Command(QueueCommand):
    """Give this site a Redis queue that belongs to another database."""

    help = (
        "Makes a Redis queue belong to this site's database. The site that had it is refused from "
        "then on."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queue_argument(parser)
        jobs = parser.add_mutually_exclusive_group()
        jobs.add_argument(
            "--delete-jobs",
            action="store_true",
            help="Delete the other site's jobs, pauses and limits from Redis.",
        )
        jobs.add_argument(
            "--keep-jobs",
            action="store_true",
            help="Run the other site's jobs on this one.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        queue = select_queue(options["queue"])
        if queue.engine.config.engine != "redis":
            raise CommandError(f"Queue {queue.name} is not in Redis.")
        commands = cast("RedisEngine", queue.engine).commands
        try:
            commands.read()
        except QueueTaken as taken:
            jobs = pluralize(taken.jobs, "job")
            if taken.jobs and not (options["delete_jobs"] or options["keep_jobs"]):
                raise CommandError(
                    f"The other site has {jobs} in queue {queue.name}. Add --delete-jobs to delete "
                    "them from Redis, or --keep-jobs to run them on this site."
                ) from None
            commands.take_over(delete=options["delete_jobs"])
            self.info(f"Queue {queue.name} now belongs to this site.", options)
        else:
            self.info(f"Queue {queue.name} already belongs to this site.", options)
