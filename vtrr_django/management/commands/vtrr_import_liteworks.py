"""The ``vtrr_import_liteworks`` command."""

from __future__ import annotations

from argparse import RawDescriptionHelpFormatter
from typing import Any

from django.core.management.base import CommandError, CommandParser, DjangoHelpFormatter

from vtrr_django.contrib.liteworks.envelope import DATA_KEYS, TYPE_KEYS, Envelope
from vtrr_django.contrib.liteworks.importer import Importer
from vtrr_django.contrib.liteworks.report import ImportReport, Status, import_warnings
from vtrr_django.contrib.liteworks.rows import ImportOptions
from vtrr_django.contrib.liteworks.source import open_file
from vtrr_django.contrib.liteworks.task_resolver import TaskResolver
from vtrr_django.domain.values import check_partition_key, pluralize
from vtrr_django.exceptions import ValidationError
from vtrr_django.management.commands._base import QueueCommand
from vtrr_django.management.commands._options import (
    Repeatable,
    add_queue_argument,
    only_value,
    select_queue,
    select_queues,
)
from vtrr_django.management.commands._table import table
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.discovery import load_tasks

HEADERS = ("table", "task", "rows", "to import", "already imported", "skipped")

FILE_CHANGED = (
    "The file changed while it was being read, and the changes were not included. Stop the "
    "liteworks server and its workers, and run this command again."
)

HELP = """\
Imports waiting, failed and completed jobs from a liteworks SQLite file.
Without --apply, this is a dry run. The file is never modified.

First stop the liteworks server and its workers. In a Django project, register
your handlers on the new queue. It is safe to repeat an import, even after a
crash: imported ids are recorded in the ImportedJob table and skipped.

Waiting jobs keep their order, scheduled time, retry count, msg_id and parent,
but not their claim or creation time. A waiting job is skipped if the queue
already has its msg_id. If waiting jobs in the file share a msg_id, all are
imported and only the first keeps it. Timestamps can be ISO 8601 (UTC if there
is no offset) or Unix time in seconds or milliseconds."""

PAYLOADS_HELP = f"""\
Two payload shapes are recognized:

  {{"type": "SendEmail", "data": {{"to": "a@example.com"}}}}
  {{"__type__": "SendEmail", "to": "a@example.com"}}

The first shape has exactly two keys, which can have these names:

  type: {", ".join(TYPE_KEYS)}
  data: {", ".join(DATA_KEYS)}

For other shapes, use these options."""

IDS_HELP = """\
Jobs keep their ids, with these exceptions. A numeric id gets a prefix, so
17 in emails.db becomes emails-17. An invalid id (with spaces, non-ASCII
characters or more than 64 characters) becomes liteworks-HASH, a hash of the
prefix and the id. Parent ids are renamed in the same way. A finished job
that shares its id with another row also gets a hashed id.

Use the same --source and --prefix-ids each time you import a file.
Otherwise its jobs get different ids and are imported twice."""


class _HelpFormatter(DjangoHelpFormatter, RawDescriptionHelpFormatter):
    """Keep the line breaks in descriptions."""


class Command(QueueCommand):
    """Import jobs from a liteworks file."""

    help = HELP

    def add_arguments(self, parser: CommandParser) -> None:
        parser.formatter_class = _HelpFormatter
        parser.add_argument(
            "file", metavar="FILE.db", help="The SQLite file of one liteworks queue."
        )
        add_queue_argument(parser)
        parser.add_argument(
            "--apply",
            action="store_true",
            help="Import the jobs. Default: a dry run that only reports what would be imported.",
        )
        payloads = parser.add_argument_group("tasks and payloads", PAYLOADS_HELP)
        payloads.add_argument(
            "--task",
            metavar="NAME",
            help=(
                "Use this task or message class for every job. Use it when payloads hold only the "
                "fields and no type. Cannot be combined with --map. Default: the type in each "
                "payload."
            ),
        )
        payloads.add_argument(
            "--map",
            action="append",
            default=[],
            metavar="TYPE=NAME",
            help=(
                "Import payloads of type TYPE as the task or message class NAME. Can be "
                "repeated. By default, each type maps to the task or class of the same name."
            ),
        )
        payloads.add_argument(
            "--type-key",
            metavar="KEY",
            help="The payload key that holds the type. Default: detected.",
        )
        payloads.add_argument(
            "--data-key",
            metavar="KEY",
            help="The payload key that holds the message's fields. Default: detected.",
        )
        tenants = parser.add_argument_group("tenants").add_mutually_exclusive_group()
        tenants.add_argument(
            "--tenant",
            action=Repeatable,
            dest="partition",
            default="",
            metavar="KEY",
            help='Assign every job to this tenant. Default: "" (no tenant).',
        )
        tenants.add_argument(
            "--tenant-field",
            dest="partition_field",
            metavar="FIELD",
            help=(
                "Read each job's tenant from this message field, such as user.id. The value must "
                "be a string or an integer. Cannot be combined with --tenant."
            ),
        )
        tenants.add_argument(
            "--partition",
            action=Repeatable,
            default="",
            metavar="KEY",
            help="An alias of --tenant.",
        )
        tenants.add_argument(
            "--partition-field", metavar="FIELD", help="An alias of --tenant-field."
        )
        ids = parser.add_argument_group("job ids", IDS_HELP)
        ids.add_argument(
            "--source",
            metavar="NAME",
            help=(
                "The prefix for renamed ids. Set it when you import two files with the same name "
                "into one queue, or if the file was renamed since the last import. Default: the "
                "file's name without its extension."
            ),
        )
        ids.add_argument(
            "--prefix-ids",
            action="store_true",
            help=(
                "Prefix all ids. Use it when two files have the same non-numeric ids for different "
                "jobs. Default: only numeric ids are prefixed."
            ),
        )
        parser.add_argument(
            "--skip-unreadable",
            action="store_true",
            help=(
                "Skip rows that cannot be imported, and import the rest. Default: import nothing "
                "if there is such a row."
            ),
        )
        parser.add_argument(
            "--again",
            action="store_true",
            help=(
                "Also import jobs that were imported before but no longer exist. Use it to redo an "
                "import after vtrr_purge. Jobs that already ran will run again if the queue has "
                "forgotten their ids. Default: each job is imported only once."
            ),
        )

    def handle(self, *args: Any, **options: Any) -> None:
        options["partition"] = only_value(options["partition"], "--tenant", "tenant")
        queue, import_options = _select_queue(options), _import_options(options)
        load_tasks()
        with open_file(options["file"]) as source:
            self.warn_if_unknown(queue, options["partition"], options)
            importer = Importer(queue, source, import_options)
            for warning in source.warnings:
                self.warn(warning, options)
            report = importer.dry_run()
            rows = report.table_rows()
            self.info(table(HEADERS, rows) if rows else "The file contains no jobs.", options)
            for warning in import_warnings(queue, report, importer.parser):
                self.warn(warning, options)
            if report.problems and not options["skip_unreadable"]:
                raise CommandError(
                    "Nothing was imported. Fix the problems below, or add --skip-unreadable to "
                    f"import the other rows.\n{_problems(report)}"
                )
            if options["apply"]:
                report = importer.apply()
            self.info(_summary(queue, report, applied=options["apply"]), options)
            if source.has_changed():
                self.warn(FILE_CHANGED, options)
        if report.problems:
            self.warn(_problems(report), options)


def _select_queue(options: dict[str, Any]) -> Queue:
    """Return the queue that ``--queue`` names, or else the only one that registers ``--task``."""
    if options["queue"] is None and options["task"] is not None:
        load_tasks()
        queues = [queue for queue in select_queues(None) if _registers(queue, options["task"])]
        if len(queues) == 1:
            return queues[0]
    return select_queue(options["queue"])


def _registers(queue: Queue, task: str) -> bool:
    try:
        target = TaskResolver(queue, task, {}).fixed_target
    except ValidationError:
        return False
    return target is not None and target.runnable is not None


def _import_options(options: dict[str, Any]) -> ImportOptions:
    mapping = {}
    for pair in options["map"]:
        type_name, equals, name = pair.partition("=")
        if not (type_name and equals and name):
            raise CommandError(f"--map must have the form TYPE=NAME, not {pair!r}.")
        mapping[type_name] = name
    if options["task"] and mapping:
        raise CommandError("--task and --map cannot be used together.")
    return ImportOptions(
        task=options["task"],
        mapping=mapping,
        envelope=Envelope(options["type_key"], options["data_key"]),
        partition=check_partition_key(options["partition"], "--tenant", required=False),
        partition_field=options["partition_field"],
        source=options["source"],
        prefix_ids=options["prefix_ids"],
        again=options["again"],
    )


def _summary(queue: Queue, report: ImportReport, *, applied: bool) -> str:
    if applied:
        return f"Imported into queue {queue.name}: {report.summary()}."
    return (
        f"Would import into queue {queue.name}: {report.summary()}. This was a dry run. Add "
        "--apply to import."
    )


def _problems(report: ImportReport) -> str:
    invalid, more = report.total(Status.INVALID), ""
    if invalid > len(report.problems):
        more = f"\n  ... and {invalid - len(report.problems):,} more"
    return (
        f"{pluralize(invalid, 'row')} cannot be imported:\n  " + "\n  ".join(report.problems) + more
    )
