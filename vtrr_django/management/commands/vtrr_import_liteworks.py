"""``vtrr_import_liteworks``: take over the jobs in a liteworks file."""

from __future__ import annotations

from argparse import RawDescriptionHelpFormatter
from typing import Any

from django.core.management.base import CommandError, CommandParser, DjangoHelpFormatter
from django.utils.module_loading import autodiscover_modules

from vtrr_django.contrib.liteworks.envelope import DATA_KEYS, TYPE_KEYS, Envelope
from vtrr_django.contrib.liteworks.importer import Choices, Importer
from vtrr_django.contrib.liteworks.messages import CHANGED, about_file, about_rows
from vtrr_django.contrib.liteworks.report import Fate, Report
from vtrr_django.contrib.liteworks.rows import Tenant
from vtrr_django.contrib.liteworks.source import open_file
from vtrr_django.domain.values import check_partition_key, pluralize
from vtrr_django.management.commands._base import (
    QueueCommand,
    add_queue_argument,
    chosen_queue,
)
from vtrr_django.management.commands._table import table
from vtrr_django.queues.queue import Queue

HEADS = ("table", "task", "rows", "to import", "already imported", "skipped")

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
    """Look at a file and say what is missing here; with ``--apply``, take it over."""

    help = HELP

    def add_arguments(self, parser: CommandParser) -> None:
        """Declare the arguments."""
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
        what = parser.add_argument_group("tasks and payloads", PAYLOADS_HELP)
        what.add_argument(
            "--task",
            metavar="NAME",
            help=(
                "Use this task or message class for every job. Use it when payloads hold only the "
                "fields and no type. Cannot be combined with --map. Default: the type in each "
                "payload."
            ),
        )
        what.add_argument(
            "--map",
            action="append",
            default=[],
            metavar="TYPE=NAME",
            help=(
                "Import payloads of type TYPE as the task or message class NAME. Can be "
                "repeated. By default, each type maps to the task or class of the same name."
            ),
        )
        what.add_argument(
            "--type-key",
            metavar="KEY",
            help="The payload key that holds the type. Default: detected.",
        )
        what.add_argument(
            "--data-key",
            metavar="KEY",
            help="The payload key that holds the message's fields. Default: detected.",
        )
        whose = parser.add_argument_group("tenants").add_mutually_exclusive_group()
        whose.add_argument(
            "--partition",
            default="",
            metavar="KEY",
            help='Assign every job to this tenant. Default: "" (no tenant).',
        )
        whose.add_argument(
            "--partition-field",
            metavar="FIELD",
            help=(
                "Read each job's tenant from this message field, such as user.id. The value must "
                "be a string or an integer. Cannot be combined with --partition."
            ),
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
                "import after vtrr_purge. Jobs that already ran and were pruned from the history "
                "will run again. Default: each job is imported only once."
            ),
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Look; then, if told to, take over."""
        queue, choices = chosen_queue(options["queue"]), _choices(options)
        autodiscover_modules("tasks")
        with open_file(options["file"]) as source:
            self.warn_if_unknown(queue, options["partition"], options)
            take_over = Importer(queue, source, choices)
            for remark in about_file(source):
                self.warn(remark, options)
            report = take_over.look()
            self.say(_table(report), options)
            for remark in about_rows(queue, report, take_over.reader):
                self.warn(remark, options)
            if report.problems and not options["skip_unreadable"]:
                raise CommandError(_refusal(report))
            if options["apply"]:
                report = take_over.apply()
            self.say(_told(queue, report, applied=options["apply"]), options)
            if source.has_changed():
                self.warn(CHANGED, options)
        if report.problems:
            self.warn(_problems(report), options)


def _choices(options: dict[str, Any]) -> Choices:
    mapping = {}
    for given in options["map"]:
        type_name, equals, name = given.partition("=")
        if not (type_name and equals and name):
            raise CommandError(f"--map must have the form TYPE=NAME, not {given!r}.")
        mapping[type_name] = name
    if options["task"] and mapping:
        raise CommandError("--task and --map cannot be used together.")
    key = check_partition_key(options["partition"], "--partition", required=False)
    return Choices(
        task=options["task"],
        mapping=mapping,
        envelope=Envelope(options["type_key"], options["data_key"]),
        tenant=Tenant(key=key, field=options["partition_field"]),
        source=options["source"],
        prefix_ids=options["prefix_ids"],
        again=options["again"],
    )


def _table(report: Report) -> str:
    return table(HEADS, report.lines()) if report.lines() else "The file contains no jobs."


def _told(queue: Queue, report: Report, *, applied: bool) -> str:
    if applied:
        return f"Imported into queue {queue.name}: {report.summary()}."
    return (
        f"Would import into queue {queue.name}: {report.summary()}. This was a dry run. Add "
        "--apply to import."
    )


def _problems(report: Report) -> str:
    refused, more = report.total(Fate.REFUSED), ""
    if refused > len(report.problems):
        more = f"\n  ... and {refused - len(report.problems):,} more"
    return (
        f"{pluralize(refused, 'row')} cannot be imported:\n  " + "\n  ".join(report.problems) + more
    )


def _refusal(report: Report) -> str:
    return (
        "Nothing was imported. Fix the problems below, or add --skip-unreadable to import the "
        "other rows.\n"
        f"{_problems(report)}"
    )
