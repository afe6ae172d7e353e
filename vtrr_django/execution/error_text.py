"""Convert any exception to text that every store can save, and shorten huge ones for logs."""

from __future__ import annotations

import traceback
from collections.abc import Iterable, Iterator
from itertools import islice
from types import TracebackType
from typing import Any

from vtrr_django.domain.payloads.sizes import Meter, json_contents
from vtrr_django.domain.values import describe, storable

MAX_REASON = 1_000
MAX_ERROR_CLASS = 255
MAX_TRACEBACK = 50_000

MAX_LOGGED = 100_000
"""An exception is huge if its messages, including those of its causes, have more characters."""

_MAX_PRINTED_BYTES = 2_000_000  # Larger lists and dicts are described instead of printed.
_MAX_COPIES = 20
_MAX_COPIED_TEXT = 40_000  # This leaves room for the frames in MAX_TRACEBACK.
_GROUP_WIDTH = 15  # Python prints this many members of a group.
_STR_OF_ARGS = (BaseException.__str__, KeyError.__str__)

# Stored failures and alerts refer to this exception by the module it was published in.
_PUBLISHED_NAMES = {
    "vtrr_django.execution.context.MaxRetriesExceeded": (
        "vtrr_django.worker.context.MaxRetriesExceeded"
    ),
}
_OWN_MODULES = "vtrr_django."


def describe_exception(exc: BaseException) -> dict[str, Any]:
    """Return the fields of an ``Outcome`` that describe an exception."""
    return {
        "reason": reason(exc),
        "error_class": error_class(exc),
        "traceback": format_traceback(exc),
    }


def error_class(exc: BaseException | None) -> str:
    """Return the dotted name of the exception's class, or "" if there is no exception."""
    if exc is None:
        return ""
    name = f"{type(exc).__module__}.{type(exc).__qualname__}"
    return storable(_PUBLISHED_NAMES.get(name, name), MAX_ERROR_CLASS)


def reason(exc: BaseException | None) -> str:
    """Return ``ClassName: message`` for an exception, or "The task requested a retry." for None."""
    if exc is None:
        return "The task requested a retry."
    name, text = type(exc).__name__, _message(exc)
    return storable(f"{name}: {text}" if text else name, MAX_REASON)


def given_reason(value: object, prefix: str = "") -> str:
    """Return the text to store for a reason that the task supplied, which can be any object."""
    text = describe(value) if _too_large_to_print((value,)) else str(value)
    return storable(prefix + text, MAX_REASON)


def format_traceback(exc: BaseException) -> str:
    """Format the traceback, starting at the task's first frame."""
    try:
        frames = _job_frames(exc.__traceback__)
        text = "".join(traceback.format_exception(type(exc), shortened(exc), frames))
    except BaseException as failure:  # noqa: BLE001 - as in reason(); also RecursionError, MemoryError
        text = f"(Could not format the traceback: {type(failure).__name__})\n{reason(exc)}\n"
    return storable(text, MAX_TRACEBACK)


def format_frames(exc: BaseException) -> str:
    """Format a chain of exceptions without their messages, which may contain secrets."""
    parts: list[str] = []
    seen: set[int] = set()
    current: BaseException | None = exc
    while current is not None and id(current) not in seen:
        seen.add(id(current))
        frames = "".join(traceback.format_tb(current.__traceback__))
        parts.append(f"Traceback (most recent call last):\n{frames}{error_class(current)}\n")
        current = _cause(current)
    return storable("\n".join(reversed(parts)), MAX_TRACEBACK)


def is_huge(exc: BaseException) -> bool:
    """Return whether an exception's messages are too long to log."""
    length = 0
    for part in _parts(exc):
        length += len(_message(part)) + sum(map(len, _details(part)))
        if length > MAX_LOGGED or _prints_huge_args(part):
            return True
    return False


def has_huge_repr(exc: BaseException) -> bool:
    """Return whether ``repr()`` is too long to log. It can show more than the message does."""
    try:
        return _too_large_to_print(exc.args) or len(repr(exc)) > MAX_LOGGED
    except BaseException as failure:  # noqa: BLE001 - as in _message()
        return isinstance(failure, MemoryError)


def shortened(exc: BaseException) -> BaseException:
    """Return the exception itself, or a copy with shorter messages if it is huge.

    The copy keeps the class names, tracebacks and causes, which error trackers use for grouping.
    """
    if not is_huge(exc):
        return exc
    pending = {id(part) for part in islice(_parts(exc), _MAX_COPIES)}
    limit = _MAX_COPIED_TEXT // len(pending)

    def copy(part: BaseException | None) -> BaseException | None:
        if part is None or id(part) not in pending:
            return None
        pending.remove(id(part))
        lines = [storable(line, limit) for line in (_message(part), *_details(part))]
        text = storable("\n".join(lines), limit)
        members = [member for member in map(copy, _members(part)) if member is not None]
        kind = type(part)
        attributes = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
        base, args = (ExceptionGroup, (text, members)) if members else (Exception, (text,))
        new: Exception = type(kind.__name__, (base,), attributes | {"__str__": lambda _: text})(
            *args
        )
        if part.__cause__ is None:
            new.__context__ = copy(_cause(part))
        else:
            new.__cause__ = copy(part.__cause__)
        return new.with_traceback(part.__traceback__)

    return copy(exc) or exc


def _parts(exc: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions that a traceback shows, the nearest first."""
    parts, seen = [exc], {id(exc)}
    for part in parts:
        yield part
        for other in (_cause(part), *_members(part)):
            if other is not None and id(other) not in seen:
                seen.add(id(other))
                parts.append(other)


def _cause(exc: BaseException) -> BaseException | None:
    if exc.__cause__ is not None or exc.__suppress_context__:
        return exc.__cause__
    return exc.__context__


def _members(exc: BaseException) -> Iterable[BaseException]:
    return exc.exceptions[:_GROUP_WIDTH] if isinstance(exc, BaseExceptionGroup) else ()


def _message(exc: BaseException) -> str:
    try:
        return ", ".join(map(describe, exc.args[:10])) if _prints_huge_args(exc) else str(exc)
    except BaseException:  # noqa: BLE001 - the job's own __str__ may raise anything, even SystemExit
        return "(The message is unavailable because str() raised an exception.)"


def _details(exc: BaseException) -> list[str]:
    """Return the other text that a traceback shows: notes, and the line of a syntax error."""
    try:
        source = [exc.text] if isinstance(exc, SyntaxError) and exc.text else []
        return [*map(str, source), *map(str, getattr(exc, "__notes__", None) or ())]
    except BaseException:  # noqa: BLE001 - as in _message()
        return ["(The notes are unavailable because reading them raised an exception.)"]


def _prints_huge_args(exc: BaseException) -> bool:
    try:
        return type(exc).__str__ in _STR_OF_ARGS and _too_large_to_print(exc.args)
    except BaseException:  # noqa: BLE001 - measuring runs the arguments' own code
        return False  # _message() reports it if str() fails too.


def _too_large_to_print(values: tuple[object, ...]) -> bool:
    """Return whether ``str()`` could expand shared references until the memory is full."""
    if len(values) == 1 and isinstance(values[0], (str, bytes)):
        return False
    meter = Meter(lambda v: v if isinstance(v, (bytes, set, frozenset)) else json_contents(v))
    return meter.subtract(values, _MAX_PRINTED_BYTES, 0) < 0


def _job_frames(frames: TracebackType | None) -> TracebackType | None:
    first = frames
    while first is not None:
        module = first.tb_frame.f_globals.get("__name__") or ""
        if not str(module).startswith(_OWN_MODULES):
            return first
        first = first.tb_next
    return frames
