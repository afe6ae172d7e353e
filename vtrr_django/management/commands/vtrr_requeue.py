"""The ``vtrr_requeue`` command."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import count_progress
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._messages import quoted
from vtrr_django.management.commands._options import (
    add_queue_argument,
    add_tenant_argument,
    select_queue,
)
from vtrr_django.queues.controls import MAX_PER_REQUEUE

CHUNK = 1000

Requeue = Callable[..., list[str]]


class Command(QueueCommand):
    """Requeue failed jobs by id, by tenant or for a whole queue."""

    progress = ("job", "requeued")
    help = "Requeues failed jobs and resets their retry counts."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "ids", nargs="*", type=str.strip, metavar="ID", help="The id of a failed job."
        )
        add_queue_argument(parser)
        add_tenant_argument(
            parser,
            'Requeue the failed jobs of this tenant. Use "" for jobs without a tenant.',
        )
        parser.add_argument(
            "--all", action="store_true", help="Requeue all failed jobs, oldest first."
        )
        parser.add_argument(
            "--limit",
            type=int,
            metavar="N",
            help="Requeue at most N jobs, oldest first. Requires --all or --tenant.",
        )
        parser.add_argument(
            "--restart",
            action="store_true",
            help="Run resumable jobs from the beginning, instead of resuming them.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        ids, limit, key = options["ids"], options["limit"], options["partition"]
        if ids and (options["all"] or key is not None or limit is not None):
            raise CommandError("Job ids cannot be combined with --all, --tenant or --limit.")
        if not ids and not options["all"] and key is None:
            raise CommandError("Specify job ids, --tenant or --all.")
        if limit is not None and limit < 1:
            raise CommandError(f"--limit must be at least 1, not {limit}.")
        queue = select_queue(options["queue"])
        requeue = partial(queue.requeue, restart=options["restart"])
        if key is None:
            done = requeue(ids) if ids else _requeue_all(requeue, limit or queue.stats()["failed"])
            scope = f"in queue {queue.name}"
        else:
            done = _requeue_tenant(requeue, key, limit)
            scope = f"for tenant {quoted(key)} in queue {queue.name}"
        if done or key is None:
            self.info(f"Requeued {pluralize(len(done), 'job')} {scope}.", options)
        else:
            self.warn_if_unknown(queue, key, options)
            self.info(f"There are no failed jobs to requeue {scope}.", options)
        missed = sorted(set(ids) - set(done))
        if missed:
            raise CommandError(
                f"These ids are not failed jobs in queue {queue.name}: "
                f"{', '.join(map(repr, missed))}. To select a tenant, use --tenant."
            )


def _requeue_tenant(requeue: Requeue, key: str, limit: int | None) -> list[str]:
    # Use as few calls as possible, because a later call also sees jobs that have failed again.
    done: list[str] = []
    with count_progress(lambda: len(done)):
        while size := min(MAX_PER_REQUEUE, (limit or sys.maxsize) - len(done)):
            chunk = requeue(partition_key=key, limit=size)
            done += chunk
            if len(chunk) < size:
                break
    return done


def _requeue_all(requeue: Requeue, left: int) -> list[str]:
    # Stop at a count, so that jobs that fail again are not requeued forever.
    done: list[str] = []
    with count_progress(lambda: len(done)):
        while left > len(done) and (more := requeue(limit=min(CHUNK, left - len(done)))):
            done += more
    return done
