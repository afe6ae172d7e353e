"""What the commands share: choosing queues, and errors for people."""

from __future__ import annotations

import contextlib
import io
import os
import sys
from argparse import ArgumentTypeError
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import Error as DatabaseFailure
from django.db import connections

from vtrr_django.conf import get_config
from vtrr_django.conf.numbers import AmbiguousNumberError, Number, parse_number
from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.values import check_partition_key, pluralize
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, VTRRError
from vtrr_django.models import Job
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues, get_queue
from vtrr_django.queues.tenant_lookup import check_tenant
from vtrr_django.tasks.validation import declared_shares


class QueueCommand(BaseCommand):
    """A command about queues. What they or their database refuse is no traceback.

    Attributes:
        what: with how many of which it may be half way when an error stops it; "": none.
        did: what it had done with those.
    """

    what, did = "", "done"

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        """Return a parser whose ``int`` and ``float`` options accept any locale's format."""
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        parser.register("type", int, partial(_number, int))
        parser.register("type", float, partial(_number, float))
        return parser

    def execute(self, *args: Any, **options: Any) -> str | None:
        """Run the command.

        Raises:
            CommandError: it cannot do what it was asked to.
        """
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                # A tenant's name may hold what the terminal cannot show.
                stream.reconfigure(errors="backslashreplace")
        try:
            return super().execute(*args, **options)
        except BrokenPipeError:
            # Whoever read has seen enough. Python would complain again when it flushes.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return None
        except (StoreUnavailable, DatabaseFailure) as error:
            refuse_without_tables(all_queues())
            raise CommandError(self._told(error)) from error
        except VTRRError as error:
            raise CommandError(self._told(error)) from error

    def _told(self, error: Exception) -> str:
        return told_of(error, self.what, self.did)

    def say(self, text: str, options: dict[str, Any]) -> None:
        """Print what was done, unless ``--verbosity 0``."""
        if options["verbosity"] >= 1:
            self.stdout.write(text)

    def warn(self, text: str, options: dict[str, Any]) -> None:
        """Print a warning to stderr, unless ``--verbosity 0``."""
        if options["verbosity"] >= 1:
            self.stderr.write(text, self.style.WARNING)

    def warn_if_unknown(self, queue: Queue, key: str | None, options: dict[str, Any]) -> None:
        """Warn if a tenant key seems to be mistyped. Call this before changing the tenant."""
        if key is None:
            return
        key = check_partition_key(key, "--partition", required=False)
        try:
            unknown = check_tenant(queue, key)
        except (StoreUnavailable, ConfigurationError) as error:
            # A Redis queue can still be paused while its history database is unavailable.
            self.warn(f"Warning: Could not look up tenant {quoted(key)}: {error}", options)
            return
        if unknown:
            hint = f" Did you mean {quoted(unknown.suggestion)}?" if unknown.suggestion else ""
            self.warn(
                f"Warning: Tenant {quoted(key)} is unknown. It has no jobs in queue "
                f"{queue.name}.{hint}",
                options,
            )


def _number(kind: type[Number], text: str) -> Number:
    try:
        return parse_number(text, kind)
    except AmbiguousNumberError as error:
        raise ArgumentTypeError(str(error)) from error


class EachQueue:
    """Does things for several queues, one after the other; one that fails holds up no other.

    With a queue for which something failed nothing more is done.

    Args:
        queues: those that were chosen.
    """

    def __init__(self, queues: Sequence[Queue]) -> None:
        self._queues = queues
        self._failed: dict[Queue, str] = {}
        self._first: Exception | None = None

    def do(self, act: Callable[[Queue], object], what: str = "", did: str = "done") -> None:
        """Do it for each; ``what`` and ``did`` are as in :class:`QueueCommand`."""
        for queue in self._queues:
            if queue in self._failed:
                continue
            try:
                act(queue)
            except (VTRRError, DatabaseFailure) as error:
                self._first = self._first or error
                self._failed[queue] = self._why(queue, told_of(error, what, did))

    def _why(self, queue: Queue, told: str) -> str:
        with contextlib.suppress(VTRRError):  # without an engine, as ``told`` says
            try:
                refuse_without_tables([queue])
            except CommandError as refusal:
                return str(refusal)
        # Where there is but one queue, everybody knows which.
        return told if len(self._queues) == 1 else f"Queue {queue.name}: {told}"

    def complain(self) -> None:
        """Say of which queues something failed, if any.

        Raises:
            CommandError: some did; what each had done before is told.
        """
        if self._failed:
            raise CommandError("\n".join(dict.fromkeys(self._failed.values()))) from self._first


def told_of(error: Exception, what: str, did: str) -> str:
    """Return what is said of an error, and how much was done before it."""
    done = error.done if isinstance(error, VTRRError) else 0
    amount = pluralize(done, what) if what else "successfully"
    before = f"{did.capitalize()} {amount}, but then an error occurred. "
    return (before if done else "") + str(error).strip()


def add_queues_argument(parser: CommandParser, what: str = "all configured queues") -> None:
    """Add ``--queue``, for any number of queues."""
    parser.add_argument(
        "--queue",
        action="extend",
        nargs="+",
        metavar="NAME",
        help=f"Queue names, separated by commas or spaces. Can be repeated. Default: {what}.",
    )


def add_queue_argument(parser: CommandParser) -> None:
    """Add ``--queue``, for one queue."""
    parser.add_argument(
        "--queue",
        metavar="NAME",
        help="The queue's name. Required if more than one queue is configured.",
    )


def add_partition_argument(parser: CommandParser, *, required: bool = False) -> None:
    """Add ``--partition``."""
    parser.add_argument(
        "--partition",
        metavar="KEY",
        required=required,
        help='The key (partition_key) of a tenant. Use "" for jobs without a tenant.'
        + (" Required." if required else " Default: the whole queue."),
    )


def chosen_queues(names: str | Sequence[str] | None) -> list[Queue]:
    """Return the queues of these names; None: all that are declared.

    Raises:
        UnknownQueueError: settings declare no queue of such a name; the nearest is named.
    """
    if names is None:
        return all_queues()
    return [declared_queue(name) for name in _split_names(names)]


def _split_names(names: str | Sequence[str]) -> list[str]:
    """Split at commas and whitespace, which a queue's name cannot contain."""
    given = [names] if isinstance(names, str) else names
    split = " ".join(given).replace(",", " ").split()
    # A blank value is kept, so that it is reported as an unknown queue.
    return list(dict.fromkeys(split or given))


def chosen_queue(name: str | None) -> Queue:
    """Return the queue of that name; None: the only one.

    Raises:
        UnknownQueueError: settings declare no queue of that name.
        CommandError: Several names were given, or none although several queues are configured.
    """
    if name is not None:
        names = _split_names(name)
        if len(names) > 1:
            raise CommandError(
                f"--queue: Must be one queue, not {len(names)} ({', '.join(names)}). Run this "
                "command once for each queue."
            )
        return declared_queue(names[0])
    queues = all_queues()
    if len(queues) > 1:
        raise CommandError(
            f"--queue is required because {len(queues)} queues are configured: "
            f"{', '.join(queue.name for queue in queues)}."
        )
    return queues[0]


def declared_queue(name: str) -> Queue:
    """Return the queue of that name.

    Raises:
        UnknownQueueError: settings declare no queue of that name.
    """
    get_config(name)
    return get_queue(name)


def refuse_without_tables(queues: Iterable[Queue]) -> None:
    """Refuse databases that were never migrated; leave those that do not answer alone.

    Raises:
        CommandError: a database has no tables of this app; the cure is named.
    """
    for alias in dict.fromkeys(queue.engine.transaction_alias for queue in queues):
        if alias is None:
            continue
        with contextlib.suppress(DatabaseFailure):
            if Job._meta.db_table not in connections[alias].introspection.table_names():
                raise CommandError(
                    f'Database {alias!r} has no vtrr_django tables. Run "manage.py migrate '
                    f'--database={alias}" first.'
                )


def of_partition(key: str | None, queue: Queue) -> str:
    """Return ``tenant KEY in queue NAME``, or ``queue NAME``."""
    return f"queue {queue.name}" if key is None else f"tenant {quoted(key)} in queue {queue.name}"


def quoted(key: str) -> str:
    """Return a tenant key in quotes, with invisible characters escaped."""
    return '""' if key == "" else repr(str(key))


def shown(key: str) -> str:
    """Return a tenant key for a table. It is quoted only if it is empty or has outer spaces."""
    return key if key and key == key.strip() else quoted(key)


def waiting(queue: Queue, key: str | None) -> tuple[int, int]:
    """Return how many jobs of a queue, or of one partition, are ready and scheduled."""
    if key is None:
        stats = queue.stats()
        return stats["ready"], stats["scheduled"]
    found = queue.partitions(key)
    return sum(one.ready for one in found), sum(one.scheduled for one in found)


def what_waits(queue: Queue, key: str | None) -> str:
    """Return the same in words, after something was done: that it cannot be seen undoes nothing."""
    try:
        ready, scheduled = waiting(queue, key)
    except StoreUnavailable as error:
        return f"Could not count the waiting jobs: {error}"
    return f"Waiting jobs: {ready:,} ready, {scheduled:,} scheduled."


def in_force(queue: Queue, key: str) -> str:
    """Return the settings of a partition that count now, and its jobs."""
    known = queue.partitions(key)
    if known:
        one = known[0]
    else:  # without jobs and settings of its own: what it would get
        share = declared_shares(queue.config.shares, [key]).get(key, 1.0)
        one = PartitionStats(partition_key=key, share=share, limit=queue.config.default_limit)
    limit = "no concurrency limit" if one.limit is None else f"concurrency limit {one.limit:,}"
    paused = ", paused" if one.paused else ""
    return (
        f"Tenant {quoted(key)} in queue {queue.name}: share {one.share:g}, {limit}{paused}. Jobs: "
        f"{one.ready:,} ready, {one.scheduled:,} scheduled, {one.leased:,} running."
    )


PRUNED = ("finished job", "removed")
"""What :func:`pruned` may be half way with."""


def pruned(queue: Queue) -> str:
    """Prune a queue's history; return what that removed."""
    removed = queue.prune()
    return (
        f"Removed {pluralize(removed['completed'], 'completed job')} and "
        f"{pluralize(removed['failed'], 'failed job')} from queue {queue.name}."
    )
