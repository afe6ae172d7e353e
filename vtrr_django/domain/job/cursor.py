"""Opaque cursors for pages of jobs."""

from __future__ import annotations

import base64
import json
import math
from typing import Any

from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError

Value = str | int | float

_MAX_INT64 = 2**63 - 1


def write_cursor(listing: str, *values: Value) -> str:
    """Encode a position, ``values``, in the list named ``listing`` as URL-safe text."""
    data = json.dumps([listing, *values], separators=(",", ":"))
    return base64.urlsafe_b64encode(data.encode()).decode().rstrip("=")


def read_cursor(cursor: str, listing: str, *kinds: type[Value]) -> list[Any]:
    """Return a cursor's values. Raise ValidationError unless its list name and types match."""
    try:
        data = json.loads(base64.urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4)))
    except (ValueError, TypeError, RecursionError):
        raise bad_cursor(cursor) from None
    if not isinstance(data, list) or data[:1] != [listing] or len(data) != len(kinds) + 1:
        raise bad_cursor(cursor)
    if not all(_is_valid(value, kind) for value, kind in zip(data[1:], kinds, strict=True)):
        raise bad_cursor(cursor)
    return data[1:]


def bad_cursor(cursor: object) -> ValidationError:
    """Return the error for an invalid cursor."""
    return ValidationError(
        "after",
        f'{describe(cursor)} is not a valid cursor. Use the "next" value from a page of the same '
        "list, or omit it to get the first page.",
    )


def _is_valid(value: object, kind: type[Value]) -> bool:
    """Return whether a value has the expected type and is accepted by every store."""
    if type(value) is not kind:
        return False
    if isinstance(value, str):
        return "\0" not in value and not any("\ud800" <= char <= "\udfff" for char in value)
    return math.isfinite(value) and abs(value) <= _MAX_INT64
