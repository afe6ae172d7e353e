"""The counts, errors and warnings of an import or a dry run."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterator
from typing import Final

from vtrr_django.conf import get_settings
from vtrr_django.contrib.liteworks.rows import RowParser
from vtrr_django.contrib.liteworks.source import COMPLETED, FAILED, JOBS
from vtrr_django.domain.values import pluralize
from vtrr_django.queues.queue import Queue

MAX_PROBLEMS: Final = 20

# Shown instead of a task name for rows that weren't parsed.
UNREADABLE_LABEL: Final = "(unreadable)"
REQUEUED_LABEL: Final = "(requeued)"


class Status(enum.Enum):
    """The result for one row. Only ``NEW`` rows are imported."""

    NEW = enum.auto()
    EXISTS = enum.auto()
    DUPLICATE_MSG_ID = enum.auto()
    REQUEUED = enum.auto()
    INVALID = enum.auto()


_SKIP_REASONS: Final = {
    Status.DUPLICATE_MSG_ID: "with a msg_id that the queue already has.",
    Status.REQUEUED: "in failed_jobs that liteworks later requeued or completed.",
}
_NOUNS: Final = {JOBS: "waiting job", FAILED: "failed job", COMPLETED: "completed job"}


class ImportReport:
    """Counts rows by table, task and status, and keeps the first errors."""

    def __init__(self) -> None:
        self._counts: Counter[tuple[str, str, Status]] = Counter()
        self.problems: list[str] = []

    def count(self, table: str, task_name: str, status: Status) -> None:
        self._counts[table, task_name, status] += 1

    def reject(self, table: str, problem: str, task_name: str = UNREADABLE_LABEL) -> None:
        """Count a row that can't be imported."""
        self.count(table, task_name, Status.INVALID)
        if len(self.problems) < MAX_PROBLEMS:
            self.problems.append(problem)

    def total(self, status: Status, table: str | None = None) -> int:
        """Return the number of rows with a status, optionally in one table."""
        return sum(
            count
            for (row_table, _, row_status), count in self._counts.items()
            if row_status is status and table in (row_table, None)
        )

    def table_rows(self) -> list[tuple[str, str, int, int, int, int]]:
        """Return ``(table, task, total, new, existing, skipped)`` for each table and task."""
        rows = []
        for table, task in dict.fromkeys(key[:2] for key in self._counts):
            counts = Counter({status: self._counts[table, task, status] for status in Status})
            total, new, existing = counts.total(), counts[Status.NEW], counts[Status.EXISTS]
            rows.append((table, task, total, new, existing, total - new - existing))
        return rows

    def task_names(self) -> list[str]:
        names = dict.fromkeys(task_name for _, task_name, _ in self._counts)
        return [name for name in names if name not in {UNREADABLE_LABEL, REQUEUED_LABEL}]

    def summary(self) -> str:
        """Describe the new jobs, as in "1 waiting job, 4 failed jobs, 0 completed jobs"."""
        counts = {noun: self.total(Status.NEW, table) for table, noun in _NOUNS.items()}
        return ", ".join(pluralize(count, noun) for noun, count in counts.items())


def import_warnings(queue: Queue, report: ImportReport, parser: RowParser) -> Iterator[str]:
    """Yield warnings about data that the import skips or changes."""
    for status, reason in _SKIP_REASONS.items():
        if count := report.total(status):
            yield f"Skipping {pluralize(count, 'row')} {reason}"
    for value, job_id in parser.renamed.items():
        yield f"Example of a renamed id: {value!r} becomes {job_id!r}."
    if count := parser.without_msg_id:
        yield (
            f"{count:,} waiting {'job is' if count == 1 else 'jobs are'} imported without a msg_id "
            "because an earlier job in the file has the same one."
        )
    for (name, path), count in sorted(parser.tasks.unknown_fields.items()):
        yield f"{path} is not a field of {name} and will be ignored. Rows affected: {count:,}."
    for name in report.task_names():
        if not get_settings().standalone and queue.resolve(name) is None:
            yield (
                f"Task {name!r} is not registered on queue {queue.name} in this process. Its jobs "
                "will wait for a worker that has it. Define it in the tasks.py of an installed app."
            )
    yield from _retention_warnings(queue, report)


def _retention_warnings(queue: Queue, report: ImportReport) -> Iterator[str]:
    config = queue.config
    if config.completed_retention == 0:
        yield "Completed jobs are not imported because COMPLETED_RETENTION is 0."
    settings = {
        "COMPLETED_RETENTION": (COMPLETED, config.completed_retention),
        "FAILED_RETENTION": (FAILED, config.failed_retention),
    }
    for name, (table, keep) in settings.items():
        count = report.total(Status.NEW, table)
        if keep and count > keep:
            yield (
                f"{name} is {keep:,}, so the oldest of the {count:,} rows from {table} will be "
                "pruned. To keep them, raise the setting first."
            )
