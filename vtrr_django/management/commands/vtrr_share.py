"""The ``vtrr_share`` command."""

from __future__ import annotations

from typing import Any

from django.core.management.base import CommandParser

from vtrr_django.exceptions import count_progress
from vtrr_django.management.commands._base import TenantCommand
from vtrr_django.management.commands._messages import describe_throttle, quoted
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.tenant_lookup import idle_tenants


class Command(TenantCommand):
    """Show or change a tenant's share, concurrency limit and rate."""

    needs_tenant = accepts_several = True
    progress = ("", "saved")
    help = (
        "Shows or changes a tenant's share, concurrency limit and rate. Changes also apply to "
        "jobs that are already waiting."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        share = parser.add_mutually_exclusive_group()
        share.add_argument(
            "--share",
            type=float,
            metavar="X",
            help=(
                "Set the share, from 0.000001 to 1,000,000. A tenant with share 2 is served twice "
                "as much as one with the usual share of 1. Default: unchanged."
            ),
        )
        share.add_argument(
            "--unset-share",
            action="store_true",
            help="Reset the share to its value in the SHARES setting, or to 1 if it has none.",
        )
        limit = parser.add_mutually_exclusive_group()
        limit.add_argument(
            "--limit",
            type=int,
            metavar="N",
            help=(
                "Set how many of the tenant's jobs can run at once (at least 1). Default: "
                "unchanged."
            ),
        )
        limit.add_argument(
            "--unset-limit",
            action="store_true",
            help="Reset the concurrency limit to the queue's PARTITION_LIMIT setting.",
        )
        rate = parser.add_mutually_exclusive_group()
        rate.add_argument(
            "--rate",
            help=(
                'Set how often the tenant\'s jobs can start, such as 60/m or "5/s burst 20". '
                "Default: unchanged."
            ),
        )
        rate.add_argument(
            "--unset-rate",
            action="store_true",
            help="Reset the rate to the queue's PARTITION_RATE setting.",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        runner, keys = self.select_several(options)
        changes = {
            name: None if options[f"unset_{name}"] else options[name]
            for name in ("share", "limit", "rate")
            if options[f"unset_{name}"] or options[name] is not None
        }

        def apply(queue: Queue) -> None:
            for key in keys:
                if changes:
                    queue.set_partition(key, **changes)
                with count_progress(lambda: 1 if changes else 0):
                    self.stdout.write(_describe_tenant(queue, key))

        runner.run(apply, *self.progress)
        runner.raise_errors()


def _describe_tenant(queue: Queue, key: str) -> str:
    [stats] = queue.partitions(key) or idle_tenants(queue, [key])
    limit = "no concurrency limit" if stats.limit is None else f"concurrency limit {stats.limit:,}"
    rate, paused = stats.rate and f"rate {stats.rate}", "paused" if stats.paused else ""
    details = ", ".join(filter(None, [limit, rate, paused, describe_throttle(stats)]))
    return (
        f"Tenant {quoted(key)} in queue {queue.name}: share {stats.share:g}, {details}. "
        f"Jobs: {stats.ready:,} ready, {stats.scheduled:,} scheduled, {stats.leased:,} running."
    )
