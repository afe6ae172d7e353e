"""The ``vtrr_requeue`` command."""

from __future__ import annotations

import sys
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain.job.requeued import Requeued, no_callback_text
from vtrr_django.domain.values import pluralize
from vtrr_django.management.commands._base import MultiQueueRunner, QueueCommand
from vtrr_django.management.commands._failed_jobs import matching, preview, summary
from vtrr_django.management.commands._messages import quoted
from vtrr_django.management.commands._options import (
    Repeatable,
    add_queue_argument,
    add_tenant_argument,
    select_tenants,
    values_of,
)
from vtrr_django.management.commands._tasks import add_task_argument, select_task_queues
from vtrr_django.queues.inspect import checked_ids
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.requeue import Requeue


class Command(QueueCommand):
    """Requeue failed jobs by id, tenant, task or error, or for a whole queue."""

    progress = ("job", "requeued")
    changes_all_tenants = True
    help = (
        "Requeues failed jobs and resets their retry counts. Stopped jobs and the members of "
        "cancelled batches are skipped, unless you specify their ids."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "ids", nargs="*", type=str.strip, metavar="ID", help="The id of a failed job."
        )
        add_queue_argument(parser, several=True)
        add_tenant_argument(
            parser,
            'Requeue the failed jobs of this tenant. Use "" for jobs without a tenant. Can be '
            "repeated.",
        )
        add_task_argument(
            parser,
            "Requeue the failed jobs of this task. You can omit its module. Can be repeated.",
        )
        parser.add_argument(
            "--error",
            action=Repeatable,
            metavar="TEXT",
            help=(
                "Requeue the failed jobs whose error class or message contains this text. Can be "
                "repeated."
            ),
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
        _clean_options(options)
        queues, done = select_task_queues(options), list[str]()

        def requeue(queue: Queue) -> None:
            left = options["limit"] and options["limit"] - len(done)
            if left != 0:
                done.extend(self._requeue_in(queue, operation, options | {"limit": left}))

        runner = MultiQueueRunner(queues)
        with Requeue(restart=options["restart"]) as operation:
            runner.run(requeue, *self.progress)
        runner.raise_errors()
        if missed := sorted(set(options["ids"]) - set(done)):
            names = " or ".join(queue.name for queue in queues)
            raise CommandError(
                f"These ids are not failed jobs in queue {names}: "
                f"{', '.join(map(repr, missed))}. To select a tenant, use --tenant."
            )

    def _requeue_in(self, queue: Queue, operation: Requeue, options: dict[str, Any]) -> list[str]:
        scope, keys = f"in queue {queue.name}", options["partition"]
        if keys:
            scope = f"for tenant {' or '.join(map(quoted, keys))} {scope}"
        if options["dry_run"]:
            done, matches = preview(queue, options)
            heading = f"Would requeue {pluralize(len(done), 'job')} {scope}."
            result = "\n".join([heading, *summary(queue, matches)])
        else:
            done = _requeue(queue, operation, options)
            result = f"Requeued {pluralize(len(done), 'job')} {scope}."
        has_matches = bool(done or done.skipped)
        if not has_matches or len(keys) > 1:
            for key in keys:
                self.warn_if_unknown(queue, key, options)
        if not has_matches and keys:
            result = f"There are no failed jobs to requeue {scope}."
        if not has_matches and (options["task"] or options["error"]):
            result = f"No failed jobs match {scope}. To list the others, use --all --dry-run."
        self.info(result, options)
        if done.skipped:
            verb = "Would skip" if options["dry_run"] else "Skipped"
            jobs = pluralize(done.skipped, "stopped or cancelled job")
            advice = f"To requeue one anyway, specify its id and --queue {queue.name}."
            self.info(f"{verb} {jobs}. {advice}", options)
        for batch_id in sorted(done.without_callback):
            self.warn(f"Warning: {no_callback_text(batch_id)}", options)
        return done


def _clean_options(options: dict[str, Any]) -> None:
    """Validate the options, and make a list of each filter."""
    ids, limit = options["ids"], options["limit"]
    options["partition"] = select_tenants(options["partition"])
    selects_many = options["all"] or bool(options["partition"])
    for name in ("task", "error"):
        options[name] = texts = [str(one).strip() for one in values_of(options[name])]
        if not all(texts):  # An unset shell variable must not select every job.
            raise CommandError(f"--{name} must not be empty.")
        if texts and ids:
            raise CommandError(f"Job ids cannot be combined with --{name}.")
        selects_many = selects_many or bool(texts)
    if ids and (selects_many or limit is not None):
        raise CommandError("Job ids cannot be combined with --all, --tenant or --limit.")
    if not ids and not selects_many:
        raise CommandError("Specify job ids, --task, --error, --tenant or --all.")
    if limit is not None and limit < 1:
        raise CommandError(f"--limit must be at least 1, not {limit}.")


def _requeue(queue: Queue, operation: Requeue, options: dict[str, Any]) -> Requeued:
    if options["ids"]:
        return operation.named(queue, checked_ids(options["ids"]))
    return operation.oldest(queue, matching(queue, options), options["limit"] or sys.maxsize)
