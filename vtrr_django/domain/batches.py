"""Split items into batches that fit in one statement, script or request."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

T = TypeVar("T")


def batched(values: Sequence[T], max_items: int) -> Iterator[Sequence[T]]:
    """Yield consecutive slices of up to ``max_items`` values."""
    for start in range(0, len(values), max_items):
        yield values[start : start + max_items]


def batched_by_size(
    items: Iterable[T], size: Callable[[T], int], *, max_size: int, max_items: int | None = None
) -> Iterator[list[T]]:
    """Yield batches of up to ``max_items`` items whose sizes total at most ``max_size``.

    An oversized item gets its own batch. The input is read one item ahead.
    """
    batch: list[T] = []
    total = 0
    for item in items:
        item_size = size(item)
        if batch and (total + item_size > max_size or len(batch) == max_items):
            yield batch
            batch, total = [], 0
        batch.append(item)
        total += item_size
    if batch:
        yield batch
