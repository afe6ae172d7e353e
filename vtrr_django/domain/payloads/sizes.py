"""Measure a value without converting or copying it.

A list that repeats an object is small in memory, but any conversion expands every repetition.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import Any

from vtrr_django.domain.payloads.typed_values import to_text
from vtrr_django.domain.values import simplify

MAX_DEPTH = 30
"""The maximum nesting of lists and dicts. ``args`` and ``kwargs`` are at depth 0."""

SAFE_INT_BITS = 2_100  # Under 640 digits, the lowest value that Python's limit can have.

_MIN_ITEM_BYTES = 2  # A digit and a comma or bracket.
_SMALL_INT = 1_000_000_000  # Smaller integers count as one digit, which is faster.
_BITS_PER_BYTE = 5  # A digit holds 3.3 bits, so this never overestimates.

Contents = Callable[[Any], str | bytes | int | Iterable[Any] | None]
"""Returns the text, number or items that an unusual value is stored as, or None to skip it."""


def json_contents(value: object) -> str | int | Iterable[Any] | None:
    """Return the text, number or items that a task's argument is stored as, or else None."""
    if isinstance(value, (str, int, list, tuple)):
        return value
    if isinstance(value, dict):
        return chain.from_iterable(value.items())
    text = simplify(value)
    return text if isinstance(text, str) else to_text(value)


class Meter:
    """Finds a lower bound for the size of values as JSON, and stops at a limit.

    ``plain`` is whether all values so far had exact JSON types, and no integer was huge.
    ``too_deep`` is whether it stopped because of ``MAX_DEPTH``.
    """

    __slots__ = ("_contents", "_sizes", "plain", "too_deep")

    def __init__(self, contents: Contents = json_contents) -> None:
        self._contents = contents
        self._sizes: dict[tuple[int, int], tuple[int, object]] = {}
        self.plain = True
        self.too_deep = False

    def subtract(self, container: Any, budget: int, depth: int) -> int:  # noqa: C901 - hot path
        """Return ``budget`` minus a container's size, or a negative number if too big or deep."""
        budget -= _MIN_ITEM_BYTES * len(container)
        if budget < 0:
            return budget
        if depth > MAX_DEPTH:
            self.too_deep = True
            return -1
        is_dict = type(container) is dict
        for value in container.values() if is_dict else container:
            kind = type(value)
            if kind is str:
                budget -= len(value)
            elif kind is int and 0 <= value < _SMALL_INT:
                continue
            elif kind is list or kind is dict or kind is tuple:
                if value or depth == MAX_DEPTH:
                    budget = self.subtract(value, budget, depth + 1)
            elif kind is int and (bits := value.bit_length()) <= SAFE_INT_BITS:
                budget -= bits // _BITS_PER_BYTE
            elif not (kind is float or kind is bool or value is None):
                budget = self._subtract_unusual(value, budget, depth + 1)
        for key in container if is_dict else ():
            if type(key) is str:
                budget -= len(key)
            else:
                budget = self._subtract_unusual(key, budget, depth + 1)
        return budget

    def _subtract_unusual(self, value: object, budget: int, depth: int) -> int:
        self.plain = False
        if known := self._sizes.get((id(value), depth)):
            return budget - known[0]
        if budget < 0 or (contents := self._contents(value)) is None:
            return budget
        if isinstance(contents, (str, bytes)):
            return budget - len(contents)
        if isinstance(contents, int):
            return budget - contents.bit_length() // _BITS_PER_BYTE
        left = self.subtract(list(islice(contents, budget // _MIN_ITEM_BYTES + 1)), budget, depth)
        # Reading these is slow, so each is read once. The reference prevents the reuse of its id.
        self._sizes[id(value), depth] = budget - left, value
        return left
