"""Check the health of the queues."""

from __future__ import annotations

import json
import sys
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.health import STATUSES, Finding, HealthReport, check_health
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._options import add_queues_argument, select_queues


class Command(QueueCommand):
    """Print the health report and exit with its status."""

    help = (
        "Checks each queue's storage, workers, backlog and maintenance. Exits with status 0 (ok), "
        "1 (warning) or 2 (critical)."
    )
    # Invalid settings are reported as findings.
    requires_system_checks = []

    def add_arguments(self, parser: CommandParser) -> None:
        add_queues_argument(parser)
        parser.add_argument(
            "--json", action="store_true", help="Print the report as JSON. Default: plain text."
        )

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run the command. A usage error exits as "critical", because 1 would mean "warning"."""
        try:
            return super().execute(*args, **options)
        except CommandError as error:
            error.returncode = STATUSES.index("critical")
            raise

    def handle(self, *args: Any, **options: Any) -> None:
        names = options["queue"]
        report = check_health(None if names is None else select_queues(names))
        if options["json"]:
            self.stdout.write(json.dumps(report.as_dict(), indent=2))
        else:
            self.stdout.write(_format_report(report))
        status = STATUSES.index(report.status)
        if status:
            self.stdout.flush()
            sys.exit(status)


def _format_report(report: HealthReport) -> str:
    lines = [_format_finding(finding) for finding in report.findings]
    for queue in report.queues:
        lines += [f"Queue {queue.queue}: {queue.status}", *map(_format_finding, queue.findings)]
    return "\n".join(lines)


def _format_finding(finding: Finding) -> str:
    return f"  {finding.status:<8}  {finding.id:<9}  {finding.sentence}"
