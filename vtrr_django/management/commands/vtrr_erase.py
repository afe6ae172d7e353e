"""The ``vtrr_erase`` command."""

from __future__ import annotations

from collections.abc import Iterator
from time import monotonic, sleep
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.domain import values as checks
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.management.commands._base import MultiQueueRunner, QueueCommand
from vtrr_django.management.commands._messages import describe_scope, quoted
from vtrr_django.management.commands._options import (
    add_noinput_argument,
    add_queues_argument,
    add_tenant_argument,
    only_value,
    require_tenant,
    seconds_argument,
    select_queues,
)
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.erase import Eraser
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.discovery import load_tasks

POLL_INTERVAL = 1.0


class Command(QueueCommand):
    """Erase a tenant from some or all queues."""

    durations = ("wait",)
    help = (
        "Permanently deletes a tenant's waiting, completed and failed jobs, results, statistics "
        "and settings. If its jobs are still running in any queue, the tenant stays paused and "
        "the command exits with 1."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)
        add_tenant_argument(
            parser,
            "The key (partition_key) of the tenant. Required, and must not be empty.",
        )
        parser.add_argument(
            "--wait",
            type=seconds_argument,
            default=0.0,
            metavar="SECONDS",
            help="How long to wait for the tenant's running jobs, such as 30s or 5m. Default: 0.",
        )
        add_noinput_argument(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        require_tenant(options)
        tenant = only_value(options["partition"], "--tenant", "tenant")
        key = checks.check_partition_key(tenant, "--tenant", required=True)
        wait = checks.check_seconds(options["wait"], "--wait", 0, checks.MAX_DELAY)
        load_tasks(strict=False)  # They may declare more queues.
        queues = select_queues(options["queue"])
        self.warn_if_unknown_everywhere(MultiQueueRunner(queues), key, options)
        if options["interactive"]:
            self.confirm(
                "erase",
                "This will permanently delete all jobs, results, statistics and settings of tenant "
                f"{quoted(key)} from these queues: {', '.join(queue.name for queue in queues)}.",
            )
        deadline = monotonic() + wait
        eraser, runner = self._erase(queues, key, options, is_first=True)
        while not eraser.done and (eraser.running or not eraser.errors) and monotonic() < deadline:
            sleep(POLL_INTERVAL)
            eraser, runner = self._erase(queues, key, options, is_first=False)
        for line in _explain(eraser, key):
            self.stderr.write(line, self.style.WARNING)
        if eraser.errors and runner.remaining:
            names = ", ".join(queue.name for queue in runner.remaining)
            self.stderr.write(f"Tenant {quoted(key)} stays paused in these queues: {names}.")
        runner.raise_errors()
        if not eraser.done:
            raise CommandError(
                f"Tenant {quoted(key)} is only partly erased, and stays paused. Run this command "
                "again, or use --wait."
            )

    def _erase(
        self, queues: list[Queue], key: str, options: dict[str, Any], *, is_first: bool
    ) -> tuple[Eraser, MultiQueueRunner]:
        """Make one attempt, and print what has changed. The runner has the queues' errors."""
        eraser = Eraser(queues, key, watched=declared_queues().values())
        eraser.run()

        def report(queue: Queue) -> None:
            erasure = eraser.result(queue)
            if is_first or erasure != Erasure(done=False, running=erasure.running):
                self.info(_describe(erasure, describe_scope(key, queue)), options)

        runner = MultiQueueRunner(queues)
        runner.run(report, "job", "deleted")
        return eraser, runner


def _describe(erasure: Erasure, scope: str) -> str:
    return (
        f"{'Erased' if erasure.done else 'Partly erased'} {scope}. Deleted jobs: "
        f"{erasure.waiting:,} waiting, {erasure.completed:,} completed, {erasure.failed:,} failed."
    )


def _explain(eraser: Eraser, key: str) -> Iterator[str]:
    """Yield what is left of the tenant."""
    for queue, ids in eraser.running.items():
        yield f"Jobs are still running in queue {queue.name}: {', '.join(ids)}"
    if not (eraser.done or eraser.running or eraser.errors):
        yield "Jobs are still being enqueued."
    for queue in eraser.unfinished:
        yield (
            f"Warning: Tenant {quoted(key)} still has jobs or batches in queue {queue.name}, which "
            "can enqueue more. To erase it from all queues, omit --queue."
        )
    for queue in eraser.unavailable:
        yield f"Warning: Could not check queue {queue.name} for jobs of tenant {quoted(key)}."
