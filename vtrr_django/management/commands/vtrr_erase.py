"""The ``vtrr_erase`` command."""

from __future__ import annotations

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
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.discovery import load_tasks

POLL_INTERVAL = 1.0


class Command(QueueCommand):
    """Erase a tenant from some or all queues."""

    durations = ("wait",)
    help = (
        "Permanently deletes a tenant's waiting, completed and failed jobs, results, statistics "
        "and settings. If its jobs are still running, the tenant stays paused and the command "
        "exits with 1."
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
        runner = MultiQueueRunner(queues)
        self.warn_if_unknown_everywhere(runner, key, options)
        if options["interactive"]:
            self.confirm(
                "erase",
                "This will permanently delete all jobs, results, statistics and settings of tenant "
                f"{quoted(key)} from these queues: {', '.join(queue.name for queue in queues)}.",
            )
        self._remaining: dict[Queue, Erasure] = {}
        runner.run(lambda queue: self._erase(queue, key, options), "job", "deleted")
        deadline = monotonic() + wait
        while self._remaining and monotonic() < deadline:
            sleep(POLL_INTERVAL)
            runner.run(lambda queue: self._repeat(queue, key, options), "job", "deleted")
        for queue, erasure in self._remaining.items():
            self.stderr.write(_explain(erasure, queue))
        runner.raise_errors()
        if self._remaining:
            raise CommandError(
                f"Tenant {quoted(key)} is only partly erased, and stays paused. Run this command "
                "again, or use --wait."
            )

    def _erase(self, queue: Queue, key: str, options: dict[str, Any]) -> None:
        previous = self._remaining.pop(queue, None)
        erasure = queue.erase(key)
        if not erasure.done:
            self._remaining[queue] = erasure
        if previous is None or erasure != Erasure(done=False, running=previous.running):
            self.info(_describe(erasure, describe_scope(key, queue)), options)

    def _repeat(self, queue: Queue, key: str, options: dict[str, Any]) -> None:
        if queue in self._remaining:
            self._erase(queue, key, options)


def _describe(erasure: Erasure, scope: str) -> str:
    return (
        f"{'Erased' if erasure.done else 'Partly erased'} {scope}. Deleted jobs: "
        f"{erasure.waiting:,} waiting, {erasure.completed:,} completed, {erasure.failed:,} failed."
    )


def _explain(erasure: Erasure, queue: Queue) -> str:
    if erasure.running:
        return f"Jobs are still running in queue {queue.name}: {', '.join(erasure.running)}"
    return f"Jobs are still being enqueued in queue {queue.name}."
