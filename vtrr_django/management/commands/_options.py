"""The options that the commands share."""

from __future__ import annotations

from argparse import Action, ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.conf import get_config, get_settings, unknown_queue
from vtrr_django.conf.numbers import (
    parse_seconds,
)
from vtrr_django.domain.values import check_partition_key
from vtrr_django.queues.all_tenants import ALL_TENANTS
from vtrr_django.queues.declared import declared_queues, is_placeholder
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.queues.registry import all_queues


class Repeatable(Action):
    """Stores an option's value, or a list if it has several.

    A project's subclass of a command expects the plain value, and may have set a default.
    """

    def __call__(
        self, parser: ArgumentParser, namespace: Namespace, value: Any, option_string: Any = None
    ) -> None:
        given = vars(parser).setdefault(f"_given_{self.dest}", [])
        given.append((namespace, value))  # A parser can be used more than once.
        values = values_of([one for target, one in given if target is namespace])
        setattr(namespace, self.dest, values if len(values) > 1 else value)


def values_of(option: Any) -> list[Any]:
    """Return the distinct values of a :class:`Repeatable` option."""
    if option == []:  # From call_command(), it must not select everything.
        raise CommandError("An option's list of values must not be empty.")
    if isinstance(option, list):
        return list(dict.fromkeys(option))
    return [] if option is None else [option]


def only_value(option: Any, flag: str, noun: str) -> Any:
    """Return an option's value, or raise CommandError if it has several."""
    if len(values := values_of(option)) > 1:
        raise CommandError(
            f"{flag}: Must be one {noun}, not {len(values)} ({', '.join(map(str, values))}). Run "
            f"this command once for each {noun}."
        )
    return values[0] if values else option


def seconds_argument(text: str) -> float:
    """Parse an option in seconds, which can have a unit."""
    try:
        return parse_seconds(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def add_queues_argument(parser: CommandParser, default: str = "all configured queues") -> None:
    """Add ``--queue``, for any number of queues."""
    parser.add_argument(
        "--queue",
        action="extend",
        nargs="+",
        metavar="NAME",
        help=f"Queue names, separated by commas or spaces. Can be repeated. Default: {default}.",
    )


def add_queue_argument(parser: CommandParser, *, several: bool = False) -> None:
    """Add ``--queue``, which defaults to the only queue. ``several`` describes it as repeatable."""
    parser.add_argument(
        "--queue",
        action=Repeatable,
        metavar="NAME",
        help="The queue's name. Required if more than one queue is configured."
        + (" Can be repeated." if several else ""),
    )


def add_tenant_argument(parser: CommandParser, help_text: str, *, alias: bool = True) -> None:
    """Add ``--tenant`` and its alias ``--partition``. Both set ``options["partition"]``."""
    # They are separate arguments, because call_command() only accepts one name for each.
    parser.add_argument(
        "--tenant", action=Repeatable, dest="partition", metavar="KEY", help=help_text
    )
    if alias:
        parser.add_argument(
            "--partition", action=Repeatable, metavar="KEY", help="An alias of --tenant."
        )


def tenant_option(option: Any) -> Any:
    """Return the value of ``--tenant``, or None if it was omitted. Reject an explicit None."""
    if option is None:
        raise CommandError(
            "--tenant: Must be a tenant's key, not None. To apply this to all tenants, omit it."
        )
    return None if option is ALL_TENANTS else option


def require_tenant(options: dict[str, Any]) -> None:
    """Raise CommandError, with the exit status of a usage error, if no tenant was specified."""
    if options["partition"] is None:
        raise CommandError("--tenant is required.", returncode=2)


def select_tenants(option: Any) -> list[str]:
    """Return the keys that ``--tenant`` names, after validating all of them."""
    keys = [check_partition_key(key, "--tenant", required=False) for key in values_of(option)]
    return list(dict.fromkeys(keys))


def add_noinput_argument(parser: CommandParser) -> None:
    """Add ``--noinput``."""
    parser.add_argument(
        "--noinput",
        "--no-input",
        action="store_false",
        dest="interactive",
        help="Do not prompt for confirmation.",
    )


def select_queues(names: str | Sequence[str] | None) -> list[Queue]:
    """Return the named queues, or all declared queues for None."""
    if names is None:
        return list(declared_queues().values())
    return [_named_queue(name) for name in _split_names(names)]


def _named_queue(name: str) -> Queue:
    if get_settings().standalone:
        get_config(name)  # This creates the queue, or raises an error with the reason.
    if name in get_settings().queues and not is_placeholder(get_queue(name)):
        return get_queue(name)  # The parent process of vtrr_worker must not import the tasks.
    queues = declared_queues()
    if name not in queues:
        raise unknown_queue(name, queues)
    return queues[name]


def _split_names(names: str | Sequence[str]) -> list[str]:
    """Split at commas and whitespace, which a queue's name cannot contain."""
    values = [names] if isinstance(names, str) else names
    split = " ".join(values).replace(",", " ").split()
    # A blank value is kept, so that it is reported as an unknown queue.
    return list(dict.fromkeys(split or values))


def select_queue(name: str | Sequence[str] | None) -> Queue:
    """Return the named queue, or the only queue for None."""
    if name is not None:
        return _named_queue(only_value(_split_names(name), "--queue", "queue"))
    declared, (first, *others) = declared_queues(), all_queues()
    if len(declared) == 1:
        return next(iter(declared.values()))
    if others or is_placeholder(first):
        raise CommandError(
            f"--queue is required because {len(declared)} queues are configured: "
            f"{', '.join(declared)}."
        )
    return first  # Beside a VTRRQueue, it is still the default.


def select_some_queues(names: str | Sequence[str] | None) -> list[Queue]:
    """Return the named queues, or the only queue for None."""
    return [select_queue(None)] if names is None else select_queues(names)


def select_command_queues(options: dict[str, Any]) -> list[Queue]:
    """Return the queues that ``--queue`` or ``--all-queues`` selects."""
    if not options.get("all_queues"):
        return select_some_queues(options["queue"])
    if options["queue"] is not None:
        raise CommandError("--all-queues cannot be combined with --queue.")
    return select_queues(None)
