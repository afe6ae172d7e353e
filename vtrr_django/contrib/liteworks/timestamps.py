"""Parse timestamps: ISO 8601 text, or Unix time in seconds or milliseconds."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime, timedelta

from vtrr_django.domain.values import check_due_at, describe
from vtrr_django.exceptions import ValidationError

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

_MAX_SECONDS = 10**11
"""The year 5138. Larger numbers are milliseconds, from 1973 on."""

_MAX_MILLISECONDS = 10**14


def parse_timestamp(value: object, path: str) -> datetime:
    """Return an aware datetime in the years 1970 to 2199. Text without an offset is UTC."""
    timestamp: datetime | None = None
    with contextlib.suppress(ValueError, OverflowError):
        if isinstance(value, str):
            timestamp = _from_text(value.strip())
        elif isinstance(value, (int, float)):
            timestamp = _from_number(value)
    if timestamp is None:
        raise ValidationError(
            path,
            "Must be an ISO 8601 timestamp or Unix time in seconds or milliseconds, not "
            f"{describe(value)}.",
        )
    return check_due_at(timestamp, path)


def _from_text(text: str) -> datetime | None:
    try:
        number = float(text)
    except ValueError:
        timestamp = datetime.fromisoformat(text)
        return timestamp.replace(tzinfo=UTC) if timestamp.tzinfo is None else timestamp
    return _from_number(number)


def _from_number(number: float) -> datetime | None:
    if not 0 <= number <= _MAX_MILLISECONDS:
        return None
    unit = timedelta(seconds=1) if number <= _MAX_SECONDS else timedelta(milliseconds=1)
    return _EPOCH + number * unit
