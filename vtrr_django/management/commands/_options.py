"""The options that the commands share."""

from __future__ import annotations

from argparse import SUPPRESS, ArgumentTypeError
from collections.abc import Sequence
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.conf import get_config
from vtrr_django.conf.numbers import (
    parse_seconds,
)
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.queues.registry import all_queues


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


def add_queue_argument(parser: CommandParser) -> None:
    """Add ``--queue``, for one queue."""
    parser.add_argument(
        "--queue",
        metavar="NAME",
        help="The queue's name. Required if more than one queue is configured.",
    )


def add_tenant_argument(parser: CommandParser, help_text: str, *, alias: bool = True) -> None:
    """Add ``--tenant`` and its alias ``--partition``. Both set ``options["partition"]``."""
    # They are separate arguments, because call_command() only accepts one name for each.
    parser.add_argument("--tenant", dest="partition", metavar="KEY", help=help_text)
    if alias:
        parser.add_argument("--partition", metavar="KEY", help="An alias of --tenant.")
    # --tenant would make this abbreviation of --traceback ambiguous.
    parser.add_argument("--t", dest="traceback", action="store_true", help=SUPPRESS)


def require_tenant(options: dict[str, Any]) -> None:
    """Raise CommandError, with the exit status of a usage error, if no tenant was specified."""
    if options["partition"] is None:
        raise CommandError("--tenant is required.", returncode=2)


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
    """Return the named queues, or all configured queues for None."""
    if names is None:
        return all_queues()
    selected = _split_names(names)
    for name in selected:
        get_config(name)  # Raises UnknownQueueError.
    return [get_queue(name) for name in selected]


def _split_names(names: str | Sequence[str]) -> list[str]:
    """Split at commas and whitespace, which a queue's name cannot contain."""
    values = [names] if isinstance(names, str) else names
    split = " ".join(values).replace(",", " ").split()
    # A blank value is kept, so that it is reported as an unknown queue.
    return list(dict.fromkeys(split or values))


def select_queue(name: str | None) -> Queue:
    """Return the named queue, or the only configured queue for None."""
    if name is not None:
        names = _split_names(name)
        if len(names) > 1:
            raise CommandError(
                f"--queue: Must be one queue, not {len(names)} ({', '.join(names)}). Run this "
                "command once for each queue."
            )
        return select_queues(names)[0]
    queues = all_queues()
    if len(queues) > 1:
        raise CommandError(
            f"--queue is required because {len(queues)} queues are configured: "
            f"{', '.join(queue.name for queue in queues)}."
        )
    return queues[0]
