"""Format the numbers and times in messages that both the admin and commands show.

They are in English and UTC, except in the admin, which uses its own formats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime
from typing import NamedTuple


class Formats(NamedTuple):
    """Functions that format a number, and convert a time to the time zone to show."""

    number: Callable[[int], str]
    local: Callable[[datetime], datetime]


_active: ContextVar[Formats | None] = ContextVar("vtrr_formats", default=None)


@contextmanager
def use_formats(formats: Formats) -> Iterator[None]:
    """Use these formats for the messages that are created inside the block."""
    token = _active.set(formats)
    try:
        yield
    finally:
        _active.reset(token)


def format_count(value: int) -> str:
    """Return a number with thousand separators."""
    formats = _active.get()
    return formats.number(value) if formats else f"{value:,}"


def format_time(value: datetime, pattern: str) -> str:
    """Return a UTC time in a ``strftime()`` pattern, followed by its time zone."""
    formats = _active.get()
    return f"{formats.local(value):{pattern} %Z}" if formats else f"{value:{pattern}} UTC"
