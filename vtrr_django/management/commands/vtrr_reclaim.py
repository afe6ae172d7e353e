"""``vtrr_reclaim``: run queue maintenance once, for example from cron."""

from __future__ import annotations

import math
import time
from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import count_progress
from vtrr_django.execution.maintenance import MAX_FIRING_SECONDS, OPTIONAL_STEPS, STEPS
from vtrr_django.management.commands._base import MultiQueueRunner, QueueCommand
from vtrr_django.management.commands._messages import PRUNE_PROGRESS, prune_history
from vtrr_django.management.commands._options import add_queues_argument, select_queues
from vtrr_django.queues import left_behind
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.discovery import load_tasks


class Command(QueueCommand):
    """Run each maintenance step until it has nothing left to do."""

    help = (
        "Reclaims jobs whose leases have expired, makes due jobs ready, sends unsent jobs and "
        "missing Celery triggers, fires schedules, repairs locks, finishes batches, and writes "
        "history and statistics. Run it from cron if workers aren't always running. If one queue "
        "is unavailable, the others are still processed and the exit status is 1."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)
        parser.add_argument(
            "--prune",
            action="store_true",
            help="Also prune the history, as vtrr_prune does.",
        )
        parser.add_argument(
            "--orphaned",
            action="store_true",
            help="First restore the jobs, pauses and limits of a Redis that the queue no longer "
            "uses, and give that one up. Stop its workers before.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        load_tasks(strict=False)
        runner = MultiQueueRunner(select_queues(options["queue"]))
        if options.get("orphaned"):
            runner.run(lambda queue: self.info(_restore_orphaned(queue), options))
        actions: dict[str, tuple[Any, ...]] = {
            "reclaim": (lambda queue: self.info(_reclaim(queue), options), "lease", "reclaimed"),
            "pause": (_maintain_pauses,),
            "fire": (lambda queue: queue.scheduler.tick(),),
            "archive": (_archive,),
            "finish": (Queue.finish_batches,),
            "measure": (Queue.measure,),
            "inventory": (lambda queue: queue.source.record_inventory(),),
        }
        # A failure skips a queue's remaining steps, so the optional ones run later.
        for step in STEPS:
            if step in actions and step not in OPTIONAL_STEPS:
                runner.run(*actions[step])
        to_prune = runner.remaining if options["prune"] else []
        for step in STEPS:
            if step in actions and step in OPTIONAL_STEPS:
                runner.run(*actions[step])
        runner.run(_wait_for_schedules)
        # This comes last, because it may take minutes.
        runner.run(
            lambda queue: self.info(prune_history(queue), options), *PRUNE_PROGRESS, to_prune
        )
        runner.raise_errors()


def _restore_orphaned(queue: Queue) -> str:
    jobs = pluralize(left_behind.restore(queue), "orphaned job")
    return f"Restored {jobs} in queue {queue.name}."


def _reclaim(queue: Queue) -> str:
    total = 0
    with count_progress(lambda: total):
        while found := queue.reclaim_and_dispatch():
            total += found
    return f"Reclaimed {pluralize(total, 'expired lease')} in queue {queue.name}."


def _maintain_pauses(queue: Queue) -> None:
    queue.engine.task_pauses()  # A worker would have read them with its leases.
    queue.source.maintain_pauses(math.inf)


def _wait_for_schedules(queue: Queue) -> None:
    deadline = time.monotonic() + MAX_FIRING_SECONDS
    while queue.scheduler.is_busy and time.monotonic() < deadline:
        queue.scheduler.tick(renew_only=True)
        time.sleep(0.2)
    queue.scheduler.close(0)


def _archive(queue: Queue) -> None:
    while queue.archive():
        pass
