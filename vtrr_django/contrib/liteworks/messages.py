"""Saying what a file holds, and what is worth knowing before it is taken over."""

from __future__ import annotations

from collections.abc import Iterator

from vtrr_django.conf import get_settings
from vtrr_django.contrib.liteworks.report import Fate, Report
from vtrr_django.contrib.liteworks.rows import Reader
from vtrr_django.contrib.liteworks.source import COMPLETED, FAILED, LiteworksFile
from vtrr_django.queues.queue import Queue

CHANGED = (
    "The file changed while it was being read, and the changes were not included. Stop the "
    "liteworks server and its workers, and run this command again."
)


def about_file(source: LiteworksFile) -> Iterator[str]:
    """Say what is unusual about a file, and whether somebody is at it."""
    yield from source.remarks
    claims = source.claims()
    if claims.jobs:
        more = ", ..." if claims.jobs > len(claims.workers) else ""
        yield (
            f"{claims.jobs:,} waiting {_jobs(claims.jobs)} claimed (by "
            f"{', '.join(claims.workers)}{more}). Claims are not imported. Stop the liteworks "
            "server and its workers first, or claimed jobs may run twice."
        )
    if source.is_in_use():
        yield (
            f"{source.path.name}-wal exists, so a liteworks server is running or was killed. The "
            "import includes the changes in that file."
        )


def about_rows(queue: Queue, report: Report, reader: Reader) -> Iterator[str]:
    """Say what taking these rows over means."""
    yield from report.left_out()
    for value, job_id in reader.renamed.items():
        yield f"Example of a renamed id: {value!r} becomes {job_id!r}."
    if reader.without_msg_id:
        count = reader.without_msg_id
        yield (
            f"{count:,} waiting {_jobs(count)} imported without a msg_id because an earlier job "
            "in the file has the same one."
        )
    for (name, path), count in sorted(reader.names.unknown_fields.items()):
        yield f"{path} is not a field of {name} and will be ignored. Rows affected: {count:,}."
    if not get_settings().standalone:
        yield from _about_tasks(queue, report)
    yield from _about_retention(queue, report)


def _about_tasks(queue: Queue, report: Report) -> Iterator[str]:
    for name in report.task_names():
        if queue.resolve(name) is None:
            yield (
                f"Task {name!r} is not registered on queue {queue.name} in this process. Its jobs "
                "will wait for a worker that has it."
            )


def _about_retention(queue: Queue, report: Report) -> Iterator[str]:
    config = queue.config
    if config.completed_retention == 0:
        yield "Completed jobs are not imported because COMPLETED_RETENTION is 0."
    settings = {
        "COMPLETED_RETENTION": (COMPLETED, config.completed_retention),
        "FAILED_RETENTION": (FAILED, config.failed_retention),
    }
    for name, (table, keep) in settings.items():
        count = report.total(Fate.NEW, table)
        if keep and count > keep:
            yield (
                f"{name} is {keep:,}, so the oldest of the {count:,} rows from {table} will be "
                "pruned. To keep them, raise the setting first."
            )


def _jobs(count: int) -> str:
    return "job is" if count == 1 else "jobs are"
