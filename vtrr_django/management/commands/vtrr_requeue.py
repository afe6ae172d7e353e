"""The ``vtrr_requeue`` command."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import count_progress
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._failed_jobs import select, summary
from vtrr_django.management.commands._messages import quoted
from vtrr_django.management.commands._options import (
    add_queue_argument,
    add_tenant_argument,
    select_queue,
)
from vtrr_django.queues.controls import MAX_PER_REQUEUE
from vtrr_django.queues.queue import Queue

CHUNK = 1000

Requeue = Callable[..., list[str]]


class Command(QueueCommand):
    """Requeue failed jobs by id, tenant, task or error, or for a whole queue."""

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
            "--task",
            metavar="NAME",
            help="Requeue the failed jobs of this task. You can omit its module.",
        )
        parser.add_argument(
            "--error",
            metavar="TEXT",
            help="Requeue the failed jobs whose error class or message contains this text.",
        )
        parser.add_argument(
            "--all", action="store_true", help="Requeue all failed jobs, oldest first."
        )
        parser.add_argument(
            "--limit",
            type=int,
            metavar="N",
            help="Requeue at most N jobs, oldest first. It cannot be combined with ids.",
        )
        parser.add_argument(
            "--restart",
            action="store_true",
            help="Run resumable jobs from the beginning, instead of resuming them.",
        )
        parser.add_argument(
            "--dry-run",
            action="store_true",
            help="Show what would be requeued, and change nothing.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        _check_options(options)
        queue, key = select_queue(options["queue"]), options["partition"]
        scope = f"in queue {queue.name}"
        if key is not None:
            scope = f"for tenant {quoted(key)} {scope}"
        if options["dry_run"]:
            matches = select(queue, options)
            done = [one.id for one in matches]
            heading = f"Would requeue {pluralize(len(done), 'job')} {scope}."
            result = "\n".join([heading, *summary(queue, matches)])
        else:
            done = _requeue(queue, options)
            result = f"Requeued {pluralize(len(done), 'job')} {scope}."
        if not done and key is not None:
            self.warn_if_unknown(queue, key, options)
            result = f"There are no failed jobs to requeue {scope}."
        if not done and (options["task"] or options["error"]):
            result = f"No failed jobs match {scope}. To list the others, use --all --dry-run."
        self.info(result, options)
        if missed := sorted(set(options["ids"]) - set(done)):
            raise CommandError(
                f"These ids are not failed jobs in queue {queue.name}: "
                f"{', '.join(map(repr, missed))}. To select a tenant, use --tenant."
            )


def _check_options(options: dict[str, Any]) -> None:
    ids, limit = options["ids"], options["limit"]
    selects_many = options["all"] or options["partition"] is not None
    for name in ("task", "error"):
        if options[name] is None:
            continue
        options[name] = text = str(options[name]).strip()
        if not text:  # An unset shell variable must not select every job.
            raise CommandError(f"--{name} must not be empty.")
        if ids:
            raise CommandError(f"Job ids cannot be combined with --{name}.")
        selects_many = True
    if ids and (selects_many or limit is not None):
        raise CommandError("Job ids cannot be combined with --all, --tenant or --limit.")
    if not ids and not selects_many:
        raise CommandError("Specify job ids, --task, --error, --tenant or --all.")
    if limit is not None and limit < 1:
        raise CommandError(f"--limit must be at least 1, not {limit}.")


def _requeue(queue: Queue, options: dict[str, Any]) -> list[str]:
    requeue = partial(queue.requeue, restart=options["restart"])
    if options["task"] or options["error"]:
        return _requeue_ids(requeue, [one.id for one in select(queue, options)])
    if options["ids"]:
        return requeue(options["ids"])
    if options["partition"] is not None:
        return _requeue_tenant(requeue, options["partition"], options["limit"])
    return _requeue_all(requeue, options["limit"] or queue.stats()["failed"])


def _requeue_ids(requeue: Requeue, ids: list[str]) -> list[str]:
    done: list[str] = []
    with count_progress(lambda: len(done)):
        for chunk in chunked(ids, CHUNK):
            done += requeue(chunk)
    return done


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
