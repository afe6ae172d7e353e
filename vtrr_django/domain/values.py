"""Validation and conversion of job options such as keys, ids and durations.

Each ``check_`` function returns a plain ``str``, ``int``, ``float`` or ``datetime``, or raises
``ValidationError``. Always use the returned value, because the input may have another type.
"""

from __future__ import annotations

import enum
import json
import re
import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, TypeAlias
from uuid import UUID

from vtrr_django.exceptions import ValidationError

MAX_ID_LENGTH = 64
MAX_QUEUE_NAME_LENGTH = 64
MAX_PARTITION_KEY_LENGTH = 255
MAX_TASK_NAME_LENGTH = 255
MAX_LOCK_LENGTH = 2000
MAX_MSG_ID_LENGTH = 255
MAX_WORKER_ID_LENGTH = 255
MIN_WEIGHT, MAX_WEIGHT = 1, 1_000_000
MIN_PRIORITY, MAX_PRIORITY = -100, 100

Key: TypeAlias = str | int | UUID
"""A tenant key or an id. Integers and UUIDs are used as their text."""

Duration: TypeAlias = float | Decimal | timedelta
"""A number of seconds, or a timedelta."""

Timestamp: TypeAlias = datetime | float
"""An aware datetime, or Unix time in seconds."""

MAX_DELAY = 315_576_000
"""Seconds in ten years: the longest delay, snooze or backoff."""

MIN_SHARE, MAX_SHARE = 0.000_001, 1_000_000
MIN_DUE_YEAR, MAX_DUE_YEAR = 1970, 2199
END_OF_DUE_YEARS = int(datetime(MAX_DUE_YEAR + 1, 1, 1, tzinfo=UTC).timestamp())
MAX_INT32 = 2_147_483_647

_MAX_KEY_BITS = 1024  # too long for any key, but short enough that str() never raises
_UNPRINTABLE = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")  # category Cc, and surrogates
# PostgreSQL refuses NUL in text; no database encodes lone surrogates.
_UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
_JOB_ID = re.compile(rf"[!-~]{{1,{MAX_ID_LENGTH}}}")
_QUEUE_NAME = re.compile(rf"[A-Za-z0-9_-]{{1,{MAX_QUEUE_NAME_LENGTH}}}")


def describe(value: object) -> str:
    """Describe a value briefly for an error message.

    Objects are described by their type, because their repr may be long, be secret or run a query.
    """
    if isinstance(value, enum.Enum):
        return f"{type(value).__name__}.{value.name}"
    if value is None or isinstance(value, bool):
        return repr(value)
    if isinstance(value, str):
        return str.__repr__(value if len(value) <= 40 else value[:40] + "...")
    if isinstance(value, float):
        return json.dumps(value)
    if isinstance(value, int):
        # Huge integers are unreadable, and repr() can raise for them.
        bits = value.bit_length()
        return str(int(value)) if bits <= 128 else f"an integer of {bits:,} bits"
    return "NaT" if is_nat(value) else with_article(type_name(value))


def describe_kind(value: object) -> str:
    """Describe only a value's type. Use this for job arguments, which must not appear in logs."""
    kinds = {type(None): "null", bool: "a boolean", str: "a string", list: "a list"}
    kinds |= {int: "an integer", float: "a number", dict: "an object"}
    return kinds.get(type(value)) or with_article(type_name(value))


def type_name(value: object) -> str:
    """Return the name of a value's type, with its module unless that is part of Python.

    Libraries reuse Python's names, as in ``numpy.bool``.
    """
    kind = type(value)
    if str(kind.__module__).partition(".")[0] in sys.stdlib_module_names:
        return kind.__name__
    return f"{kind.__module__}.{kind.__name__}"


def is_nat(value: object) -> bool:
    """Return whether a value is pandas' missing date, a datetime that would read as 0001-01-01."""
    return isinstance(value, datetime) and value != value  # noqa: PLR0124 - only NaT is unequal


def with_article(name: str) -> str:
    """Prefix a name with "a" or "an"."""
    return f"{'an' if name[:1] in 'AEIOaeio' else 'a'} {name}"


def pluralize(count: int, noun: str) -> str:
    """Return a count with a regular noun, such as "1 job" or "1,200 jobs"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def child_path(path: str, key: str | int) -> str:
    """Return the path of item ``key`` of ``path``: ``a.b``, ``a[3]`` or ``a["odd key"]``."""
    if isinstance(key, int):
        return f"{path}[{key}]"
    if len(key) > 40:
        key = key[:40] + "..."
    if key.isidentifier():
        return f"{path}.{key}" if path else key
    return f"{path}[{json.dumps(key)}]"


def storable(text: str, limit: int) -> str:
    """Replace characters that cannot be stored, and cut out the middle of text that is too long."""
    if len(text) > limit:
        marker = f" ... [{len(text) - limit:,} characters omitted] ... "
        keep = max(0, limit - len(marker))
        text = text[: keep - keep // 2] + marker + text[len(text) - keep // 2 :]
        text = text[:limit]
    return _UNSTORABLE.sub("\N{REPLACEMENT CHARACTER}", text)


def as_text(value: object) -> Any:
    """Convert an integer or a UUID to its text. Return other values, and booleans, unchanged."""
    if isinstance(value, int) and not isinstance(value, bool):
        # str() would return the name of some enum members.
        return int.__repr__(value) if value.bit_length() <= _MAX_KEY_BITS else value
    return str(value) if isinstance(value, UUID) else value


def as_seconds(value: object) -> Any:
    """Convert a timedelta or a Decimal to a float of seconds. Return other values unchanged."""
    return value.total_seconds() if isinstance(value, timedelta) else _as_number(value)


def _as_number(value: object) -> object:
    if isinstance(value, Decimal):
        return float("nan" if value.is_nan() else value)  # float() rejects a signaling NaN
    return value


def check_number(value: object, path: str, minimum: float, maximum: float) -> float:
    """Return an int, float or Decimal within the bounds as a float."""
    value = _as_number(value)
    if (
        not isinstance(value, (int, float))
        or isinstance(value, bool)
        or not minimum <= value <= maximum
    ):
        lowest = f"{minimum:,f}".rstrip("0").rstrip(".")  # 0.000001 rather than 1e-06
        raise ValidationError(
            path, f"Must be a number from {lowest} to {maximum:,}, not {describe(value)}."
        )
    return float(value)


def check_seconds(value: object, path: str, minimum: float, maximum: float) -> float:
    """Return a number or a timedelta within the bounds as a float of seconds."""
    if type(value) is float and minimum <= value <= maximum:
        return value
    return check_number(as_seconds(value), path, minimum, maximum)


def check_integer(value: object, path: str, minimum: int, maximum: int) -> int:
    """Return an integer within the bounds."""
    if not isinstance(value, int) or isinstance(value, bool) or not minimum <= value <= maximum:
        raise ValidationError(
            path, f"Must be an integer from {minimum:,} to {maximum:,}, not {describe(value)}."
        )
    return int(value)


def _check_name(value: object, path: str, max_length: int) -> str:
    if not isinstance(value, str) or not 1 <= len(value) <= max_length:
        got = describe(value)
        if isinstance(value, str) and value:
            got = f"{len(value):,} characters"
        raise ValidationError(path, f"Must be a string of 1 to {max_length} characters, not {got}.")
    bad = None if value.isprintable() else _UNPRINTABLE.search(value)
    if bad:
        raise ValidationError(
            path,
            f"Must not contain control characters or invalid Unicode. Found {bad[0]!r} at index "
            f"{bad.start()}.",
        )
    return str.__str__(value)


def _check_key(value: object, path: str, max_length: int) -> str:
    if not isinstance(value, str):
        value = as_text(value)
        if not isinstance(value, str):
            raise ValidationError(
                path, f"Must be a string, an integer or a UUID, not {describe(value)}."
            )
    return _check_name(value, path, max_length)


def check_partition_key(value: object, path: str, *, required: bool) -> str:
    """Return a tenant key of up to 255 characters. ``required`` rejects the empty key."""
    if not required and isinstance(value, str) and value == "":
        return ""
    return _check_key(value, path, MAX_PARTITION_KEY_LENGTH)


def check_task_name(value: object, path: str) -> str:
    """Return a task name: 1 to 255 characters, no control characters."""
    return _check_name(value, path, MAX_TASK_NAME_LENGTH)


def check_worker_id(value: object, path: str) -> str:
    """Return a worker id: 1 to 255 characters, no control characters."""
    return _check_key(value, path, MAX_WORKER_ID_LENGTH)


def check_msg_id(value: object, path: str) -> str | None:
    """Return an idempotency key: 1 to 255 characters, no control characters; or None."""
    return None if value is None else _check_key(value, path, MAX_MSG_ID_LENGTH)


def check_lock_name(value: object, path: str) -> str:
    """Return the name of a lock: 1 to 2,000 characters, no control characters."""
    return _check_key(value, path, MAX_LOCK_LENGTH)


def check_boolean(value: object, path: str) -> bool:
    """Return a flag. This also accepts None, 0 and 1."""
    if value not in (None, False, True):
        raise ValidationError(path, f"Must be True or False, not {describe(value)}.")
    return bool(value)


def check_job_id(value: object, path: str) -> str:
    """Return a job id: 1 to 64 printable ASCII characters, no space."""
    if type(value) is not str:
        value = as_text(value)
    if not isinstance(value, str) or not _JOB_ID.fullmatch(value):
        raise ValidationError(
            path,
            f"Must be a string of 1 to {MAX_ID_LENGTH} printable ASCII characters without spaces, "
            f"not {describe(value)}.",
        )
    return str.__str__(value)


def check_lookup_id(value: object, path: str) -> str:
    """Return the id of a job to look up, ignoring the whitespace around a pasted id."""
    return check_job_id(value.strip() if isinstance(value, str) else value, path)


def check_parent_id(value: object, path: str) -> str | None:
    """Return a parent job's id, or None."""
    return None if value is None else check_job_id(value, path)


def check_queue_name(value: object, path: str) -> str:
    """Return a queue name: 1 to 64 of ``A-Z a-z 0-9 _ -``."""
    if not isinstance(value, str) or not _QUEUE_NAME.fullmatch(value):
        raise ValidationError(
            path,
            f"Must be a string of 1 to {MAX_QUEUE_NAME_LENGTH} ASCII letters, digits, underscores "
            f"or hyphens, not {describe(value)}.",
        )
    return str.__str__(value)


def as_queue_name(text: str) -> str:
    """Return the valid queue name that is closest to another name, such as a Celery queue's."""
    return re.sub(r"[^A-Za-z0-9_-]", "_", text)[:MAX_QUEUE_NAME_LENGTH]


def check_weight(value: object, path: str) -> int:
    """Return a weight: a whole number from 1 to 1,000,000."""
    return check_integer(value, path, MIN_WEIGHT, MAX_WEIGHT)


def check_priority(value: object, path: str) -> int:
    """Return a priority: a whole number from -100 to 100."""
    return check_integer(value, path, MIN_PRIORITY, MAX_PRIORITY)


def check_limit(value: object, path: str) -> int | None:
    """Return a concurrency limit, which is a positive 32-bit integer or None."""
    return None if value is None else check_integer(value, path, 1, MAX_INT32)


def check_share(value: object, path: str) -> float:
    """Return a share: a number from 0.000001 to 1,000,000."""
    return check_number(value, path, MIN_SHARE, MAX_SHARE)


def check_delay(value: object, path: str) -> float:
    """Return a delay in seconds: a number or a timedelta from 0 to ten years."""
    return check_seconds(value, path, 0, MAX_DELAY)


def check_due_at(value: object, path: str) -> datetime:
    """Return an aware datetime or a Unix time in the years 1970 to 2199 as a UTC datetime."""
    value = _as_number(value)
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if not 0 <= value < END_OF_DUE_YEARS:
            raise ValidationError(
                path,
                f"Must be a Unix time in seconds, in the years {MIN_DUE_YEAR} to {MAX_DUE_YEAR}, "
                f"not {describe(value)}.",
            )
        return datetime.fromtimestamp(value, UTC)
    if not isinstance(value, datetime) or is_nat(value):
        hint = " Use delay for a duration." if isinstance(value, timedelta) else ""
        raise ValidationError(
            path, f"Must be an aware datetime or a Unix time, not {describe(value)}.{hint}"
        )
    if value.utcoffset() is None:
        raise ValidationError(
            path,
            "Must be an aware datetime, not a naive one. Use django.utils.timezone.now() or "
            "timezone.make_aware().",
        )
    try:
        utc = value.astimezone(UTC)
    except OverflowError:  # the first or last day of the calendar
        utc = value
    if not MIN_DUE_YEAR <= utc.year <= MAX_DUE_YEAR:
        raise ValidationError(
            path,
            f"The year must be from {MIN_DUE_YEAR} to {MAX_DUE_YEAR}, not {utc.year}.",
        )
    return utc


def simplify(value: object) -> Any:
    """Convert a choice or a lazy string to its value, and a tuple to a list.

    Other values are returned unchanged, including members of enums that are neither strings nor
    integers. Those don't equal their values, so comparisons in the task would silently fail.
    """
    if isinstance(value, str):
        return str.__str__(value) if isinstance(value, enum.Enum) else value
    if isinstance(value, int):
        return int.__int__(value) if isinstance(value, enum.Enum) else value
    if isinstance(value, tuple):
        return list(value)
    return str(value) if _is_lazy_string(type(value)) else value


def _is_lazy_string(kind: type) -> bool:
    # The domain doesn't import Django. A lazy() class has the methods of its result's type.
    promise = getattr(sys.modules.get("django.utils.functional"), "Promise", ())
    return hasattr(kind, "casefold") and issubclass(kind, promise)
