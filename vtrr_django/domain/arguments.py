"""Task arguments that are stored as a plainer type: choices, lazy strings and tuples."""

from __future__ import annotations

import enum
from typing import Any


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
    return hasattr(kind, "casefold") and any(
        (base.__module__, base.__name__) == ("django.utils.functional", "Promise")
        for base in kind.__mro__
    )
