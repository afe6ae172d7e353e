"""The commands' base classes, and how they report errors."""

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

from vtrr_django.conf.numbers import (
    AmbiguousNumberError,
    Number,
    parse_number,
    seconds_option,
)
from vtrr_django.db.deadlines import own_calls
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.values import check_partition_key, pluralize
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, VTRRError
from vtrr_django.execution.connections import schemas
from vtrr_django.management.commands._messages import (
    quoted,
)
from vtrr_django.management.commands._options import (
    add_queue_argument,
    add_tenant_argument,
    only_value,
    require_tenant,
    select_command_queues,
    select_queue,
    select_tenants,
    tenant_option,
)
from vtrr_django.models import Job, JobResult
from vtrr_django.queues.all_tenants import ALL_TENANTS
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.queues.reports.tenant_lookup import check_tenant


class QueueCommand(BaseCommand):
    """A command that reports queue and database errors without a traceback.

    Attributes:
        progress: The noun and verb that describe partial progress, such as ``("job", "deleted")``.
        durations: The options in seconds. ``call_command()`` doesn't parse keyword arguments.
        changes_all_tenants: Whether the command changes every tenant if ``--tenant`` is omitted.
            ``call_command()`` then can't pass None, which may come from a user without a tenant.
    """

    progress = ("", "done")
    durations: tuple[str, ...] = ()
    changes_all_tenants = False

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        """Return a parser whose ``int`` and ``float`` options accept any locale's format."""
        kwargs.setdefault("conflict_handler", "resolve")  # A subclass may have its own --tenant.
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        parser.register("type", int, partial(_number, int))
        parser.register("type", float, partial(_number, float))
        if self.changes_all_tenants and parser.get_default("partition") is None:
            parser.set_defaults(partition=ALL_TENANTS)
        return parser

    def execute(self, *args: Any, **options: Any) -> str | None:
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                # The terminal may not be able to encode a tenant's key.
                stream.reconfigure(errors="backslashreplace")
        if self.changes_all_tenants:
            options["partition"] = tenant_option(options.get("partition", ALL_TENANTS))
        try:
            for name in options.keys() & self.durations:
                options[name] = seconds_option(options[name], name)
            return super().execute(*args, **options)
        except BrokenPipeError:
            # The reader has exited. Redirect stdout so that the final flush succeeds.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return None
        except (VTRRError, DatabaseFailure) as error:
            if isinstance(error, (StoreUnavailable, DatabaseFailure)):
                require_tables(all_queues())
            raise CommandError(_describe_error(error, *self.progress)) from error

    def info(self, text: str, options: dict[str, Any]) -> None:
        """Print what was done, unless ``--verbosity 0``."""
        if options["verbosity"] >= 1:
            self.stdout.write(text)

    def warn(self, text: str, options: dict[str, Any]) -> None:
        """Print a warning to stderr, unless ``--verbosity 0``."""
        if options["verbosity"] >= 1:
            self.stderr.write(text, self.style.WARNING)

    def confirm(self, verb: str, warning: str) -> None:
        """Print a warning, and raise CommandError unless the user answers yes."""
        self.stdout.write(warning)
        try:
            answer = input("Type 'yes' to continue, or 'no' to cancel: ")
        except EOFError:
            raise CommandError(
                f"Could not read a confirmation. Use --no-input to {verb} without one."
            ) from None
        if answer.strip().lower() != "yes":
            raise CommandError(f"{verb.capitalize()} cancelled.")

    def warn_if_unknown(self, queue: Queue, key: str | None, options: dict[str, Any]) -> None:
        """Warn if a tenant key seems to be mistyped. Call this before changing the tenant."""
        if key is None:
            return
        key = check_partition_key(key, "--tenant", required=False)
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

    def warn_if_unknown_everywhere(
        self, runner: MultiQueueRunner, key: str, options: dict[str, Any]
    ) -> None:
        """Warn if none of the runner's available queues knows a tenant."""
        unknown: dict[Queue, object] = {}
        runner.run(lambda queue: unknown.update({queue: check_tenant(queue, key)}))
        if all(unknown.values()):
            for queue in unknown:
                self.warn_if_unknown(queue, key, options)


class TenantCommand(QueueCommand):
    """A command for one queue or one of its tenants, or for several if it ``accepts_several``."""

    needs_tenant = False
    accepts_several = False

    def add_arguments(self, parser: CommandParser) -> None:
        add_queue_argument(parser, several=self.accepts_several)
        add_tenant_argument(
            parser,
            'The key (partition_key) of a tenant. Use "" for jobs without a tenant.'
            + (" Required." if self.needs_tenant else " Default: the whole queue.")
            + (" Can be repeated." if self.accepts_several else ""),
        )

    def select(self, options: dict[str, Any]) -> tuple[Queue, Any]:
        """Return the queue and the tenant's key, if any. Refuse a second one of either."""
        if self.needs_tenant:
            require_tenant(options)
        queue = select_queue(options["queue"])
        key = only_value(options["partition"], "--tenant", "tenant")
        self.warn_if_unknown(queue, key, options)
        return queue, key

    def select_several(self, options: dict[str, Any]) -> tuple[MultiQueueRunner, Sequence[Any]]:
        """Return a runner for the selected queues, and the tenants' keys or else ``[None]``."""
        if self.needs_tenant:
            require_tenant(options)
        queues = select_command_queues(options)
        for key in (keys := select_tenants(options["partition"])):
            if len(queues) == 1:
                self.warn_if_unknown(queues[0], key, options)
            else:  # This has its own runner, so that a failed lookup doesn't skip the queue.
                self.warn_if_unknown_everywhere(MultiQueueRunner(queues), key, options)
        return MultiQueueRunner(queues), keys or [None]


class PauseCommand(TenantCommand):
    """A command that pauses or resumes queues, or tenants in them."""

    accepts_several = changes_all_tenants = True

    def add_arguments(self, parser: CommandParser) -> None:
        super().add_arguments(parser)
        parser.add_argument(
            "--all-queues",
            action="store_true",
            help="Apply to all configured queues. Cannot be combined with --queue.",
        )


def _number(kind: type[Number], text: str) -> Number:
    try:
        return parse_number(text, kind)
    except AmbiguousNumberError as error:
        raise ArgumentTypeError(str(error)) from error


class MultiQueueRunner:
    """Runs steps on several queues. A queue that fails skips its remaining steps."""

    def __init__(self, queues: Sequence[Queue]) -> None:
        self._queues = queues
        self._failed: dict[Queue, str] = {}
        self._first_error: Exception | None = None

    @property
    def remaining(self) -> list[Queue]:
        """The queues that have not failed."""
        return [queue for queue in self._queues if queue not in self._failed]

    @property
    def errors(self) -> list[str]:
        """The distinct messages of the failures."""
        return list(dict.fromkeys(self._failed.values()))

    def run(
        self,
        step: Callable[[Queue], object],
        noun: str = "",
        verb: str = "done",
        queues: Sequence[Queue] | None = None,
    ) -> None:
        """Run a step on ``queues``, or the remaining ones.

        ``noun`` and ``verb`` describe its partial progress.
        """
        for queue in self.remaining if queues is None else queues:
            try:
                step(queue)
            except (VTRRError, DatabaseFailure) as error:
                self._first_error = self._first_error or error
                self._failed[queue] = self._describe_failure(
                    queue, _describe_error(error, noun, verb)
                )

    def _describe_failure(self, queue: Queue, message: str) -> str:
        with contextlib.suppress(VTRRError):  # The engine failed to load, as reported below.
            try:
                require_tables([queue])
            except CommandError as error:
                return str(error)
        return message if len(self._queues) == 1 else f"Queue {queue.name}: {message}"

    def raise_errors(self) -> None:
        """Raise a CommandError that lists the failures, if there were any."""
        if self._failed:
            raise CommandError("\n".join(self.errors)) from self._first_error


def _describe_error(error: Exception, noun: str, verb: str) -> str:
    done = error.done if isinstance(error, VTRRError) else 0
    amount = pluralize(done, noun) if noun else "successfully"
    before = f"{verb.capitalize()} {amount}, but then an error occurred. "
    return (before if done else "") + str(error).strip()


def require_tables(queues: Iterable[Queue]) -> None:
    """Raise CommandError if a database hasn't been migrated. Skip unavailable databases."""
    for alias in dict.fromkeys(queue.engine.transaction_alias for queue in queues):
        if alias is None:
            continue
        with contextlib.suppress(DatabaseFailure), repeatable(), own_calls(connections[alias]):
            tables = schemas.shared_tables(alias)
            if Job._meta.db_table not in tables or JobResult._meta.db_table not in tables:
                raise CommandError(
                    f'Database {alias!r} is missing vtrr_django tables. Run "manage.py migrate '
                    f'--database={alias}" first.'
                )
