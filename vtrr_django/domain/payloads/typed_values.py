"""Store UUIDs, dates, times, durations and decimals as strings, and restore them.

Their types are kept beside the value, so no ordinary value can be mistaken for one of them. The
types mirror the value's nesting: those of ``[1, {"due": date.today()}]`` are
``{"1": {"due": "date"}}``. A type can be followed by ``fold`` and the name of a time zone, as in
``"datetime Europe/Paris"``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from vtrr_django.domain.values import child_path
from vtrr_django.exceptions import ValidationError

_MAX_DEPTH: Final = 100  # More than any valid value has, and far below the recursion limit.
_DURATION: Final = re.compile(r"(-?)PT([0-9]{1,15})(?:\.([0-9]{1,6}))?S")


def _duration_text(value: timedelta) -> str:
    """Format a duration as in ISO 8601. A float of seconds could lose microseconds."""
    microseconds = timedelta.__floordiv__(value, timedelta.resolution)  # Subclasses override //.
    seconds, fraction = divmod(abs(microseconds), 1_000_000)
    digits = f"{seconds}.{fraction:06}" if fraction else str(seconds)
    return f"{'-' if microseconds < 0 else ''}PT{digits}S"


def _parse_duration(text: str) -> timedelta:
    if (match := _DURATION.fullmatch(text)) is None:
        raise ValueError("This is not a duration.")
    sign, seconds, fraction = match.groups("")
    return timedelta(microseconds=int(f"{sign}{seconds}{fraction:0<6}"))


_TYPES: Final[dict[str, tuple[type, Callable[[Any], str], Callable[[str], Any]]]] = {
    "uuid": (UUID, UUID.__str__, UUID),
    # Before date, because datetime is a subclass of it.
    "datetime": (datetime, datetime.isoformat, datetime.fromisoformat),
    "date": (date, date.isoformat, date.fromisoformat),
    "time": (time, time.isoformat, time.fromisoformat),
    "timedelta": (timedelta, _duration_text, _parse_duration),
    "decimal": (Decimal, Decimal.__str__, Decimal),
}


class TypedText(str):
    """The string form of a non-JSON value, such as a date, with the name of its ``type``."""

    __slots__ = ("type",)

    type: str


def to_text(value: object) -> TypedText | None:
    """Return the text of a value, or None if its type is not one of the supported ones."""
    for name, (kind, dump, _) in _TYPES.items():
        if isinstance(value, kind):
            text = TypedText(dump(value))
            text.type = name + _zone_of(value) if isinstance(value, (datetime, time)) else name
            return text
    return None


def _zone_of(value: datetime | time) -> str:
    """Return a value's fold and zone name. With only an offset, arithmetic would ignore DST."""
    key = value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None
    return (" fold" if value.fold else "") + (f" {key}" if key else "")


def types_of(value: object) -> Any:
    """Return the type names of a value's non-JSON parts, nested by key or index, or None."""
    if isinstance(value, TypedText):
        return value.type
    if not isinstance(value, (list, dict)):
        return None
    items = value.items() if isinstance(value, dict) else enumerate(value)
    return {str(key): found for key, item in items if (found := types_of(item))} or None


def with_types(value: Any, types: Any, path: str, depth: int = 0) -> Any:
    """Return a copy of a JSON value with its types restored, or raise ValidationError."""
    if types is None:
        return value
    if isinstance(types, str) and isinstance(value, str):
        return _from_text(value, types, path)
    if isinstance(types, dict) and isinstance(value, (list, dict)) and depth < _MAX_DEPTH:
        items = value.items() if isinstance(value, dict) else enumerate(value)
        restored = {
            key: with_types(item, types[str(key)], child_path(path, key), depth + 1)
            if str(key) in types
            else item
            for key, item in items
        }
        return restored if isinstance(value, dict) else list(restored.values())
    raise ValidationError(path or "types", "The value doesn't match the type stored for it.")


def unpack(packed: Mapping[str, Any], path: str) -> Any:
    """Restore a value from ``{"value": ..., "types": ...}``, where both keys are optional."""
    return with_types(packed.get("value"), packed.get("types"), path)


def _from_text(text: str, kind: str, path: str) -> Any:
    name, *details = kind.split(" ")
    try:
        value = _TYPES[name][2](text)
        for detail in details:
            change = {"fold": 1} if detail == "fold" else {"tzinfo": ZoneInfo(detail)}
            value = value.replace(**change)
    except (ArithmeticError, AttributeError, KeyError, OSError, TypeError, ValueError):
        # The original message would reveal the value. An unknown time zone raises a KeyError.
        raise ValidationError(path, f"Could not be read as {kind[:100]!r}.") from None
    return value
