"""Convert any exception to text that every store can save."""

from __future__ import annotations

import re
import traceback
from types import TracebackType
from typing import Any

MAX_REASON = 1_000
MAX_ERROR_CLASS = 255
MAX_TRACEBACK = 50_000


# PostgreSQL refuses NUL in text; no database encodes lone surrogates.
_UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
# Stored failures and alerts refer to this exception by the module it was released in.
_RELEASED_NAMES = {
    "vtrr_django.execution.context.MaxRetriesExceeded": (
        "vtrr_django.worker.context.MaxRetriesExceeded"
    ),
}
_OWN_MODULES = "vtrr_django."


def storable(text: str, limit: int) -> str:
    """Replace characters that cannot be stored, and cut out the middle of text that is too long."""
    if len(text) > limit:
        marker = f" ... [{len(text) - limit:,} characters omitted] ... "
        keep = max(0, limit - len(marker))
        text = text[: keep - keep // 2] + marker + text[len(text) - keep // 2 :]
        text = text[:limit]
    return _UNSTORABLE.sub("\N{REPLACEMENT CHARACTER}", text)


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
    return storable(_RELEASED_NAMES.get(name, name), MAX_ERROR_CLASS)


def reason(exc: BaseException | None) -> str:
    """Return ``Name: message``. Without an exception, return the reason for a requested retry."""
    if exc is None:
        return "The task requested a retry."
    name = type(exc).__name__
    try:
        text = str(exc)
    except BaseException:  # noqa: BLE001 - the job's own __str__ may raise anything, even SystemExit
        text = "(The message is unavailable because str() raised an exception.)"
    return storable(f"{name}: {text}" if text else name, MAX_REASON)


def format_traceback(exc: BaseException) -> str:
    """Format the traceback, starting at the task's first frame."""
    try:
        text = "".join(traceback.format_exception(type(exc), exc, _job_frames(exc.__traceback__)))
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
        current = current.__cause__ or (
            None if current.__suppress_context__ else current.__context__
        )
    return storable("\n".join(reversed(parts)), MAX_TRACEBACK)


def _job_frames(frames: TracebackType | None) -> TracebackType | None:
    """Skip the frames of this package that lead to the job."""
    first = frames
    while first is not None:
        module = first.tb_frame.f_globals.get("__name__") or ""
        if not str(module).startswith(_OWN_MODULES):
            return first
        first = first.tb_next
    return frames
