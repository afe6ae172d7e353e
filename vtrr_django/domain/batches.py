"""Split items into batches that fit in one statement, script or request."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

T = TypeVar("T")


def parts(values: Sequence[T], most: int) -> Iterator[Sequence[T]]:
    """Yield consecutive slices of up to ``most`` values."""
    for start in range(0, len(values), most):
        yield values[start : start + most]


def packed(
    items: Iterable[T], size: Callable[[T], int], *, largest: int, most: int | None = None
) -> Iterator[list[T]]:
    """Yield batches of up to ``most`` items whose sizes total at most ``largest``.

    An oversized item gets its own batch. The input is read one item ahead.
    """
    batch: list[T] = []
    total = 0
    for item in items:
        item_size = size(item)
        if batch and (total + item_size > largest or len(batch) == most):
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += item_size
    if batch:
        yield batch
