"""Limit the items of one call, and split them into chunks that fit in a statement or request."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from vtrr_django.exceptions import ValidationError

T = TypeVar("T")
E = TypeVar("E", bound=Exception)

MAX_ITEMS = 1_000_000
"""The maximum number of jobs, ids or tenants in one call."""

MAX_TOTAL_BYTES = 512 * 1024 * 1024
"""The maximum size of the arguments of all jobs in one call."""


def enumerate_limited(items: Iterable[T], path: str) -> Iterator[tuple[int, T]]:
    """Like ``enumerate()``, but raise ValidationError after ``MAX_ITEMS`` items."""
    for index, item in enumerate(items):
        if index == MAX_ITEMS:
            raise ValidationError(path, f"Must not have more than {MAX_ITEMS:,} items in one call.")
        yield index, item


def check_total_size(size: int, count: int, path: str) -> None:
    """Raise ValidationError if ``count`` jobs, with ``size`` bytes in total, are too large."""
    if size > MAX_TOTAL_BYTES and count > 1:
        raise ValidationError(
            path,
            f"The arguments of the first {count:,} jobs exceed the limit for one call "
            f"({MAX_TOTAL_BYTES:,} bytes). Enqueue the jobs in several calls.",
        )


def chunked(values: Sequence[T], max_items: int) -> Iterator[Sequence[T]]:
    """Yield consecutive slices of up to ``max_items`` values."""
    for start in range(0, len(values), max_items):
        yield values[start : start + max_items]


def chunked_by_size(
    items: Iterable[T], size: Callable[[T], int], *, max_size: int, max_items: int | None = None
) -> Iterator[list[T]]:
    """Yield chunks of up to ``max_items`` items whose sizes total at most ``max_size``.

    An oversized item gets its own chunk. The input is read one item ahead.
    """
    chunk: list[T] = []
    total = 0
    for item in items:
        item_size = size(item)
        if chunk and (total + item_size > max_size or len(chunk) == max_items):
            yield chunk
            chunk, total = [], 0
        chunk.append(item)
        total += item_size
    if chunk:
        yield chunk


def accepted(
    items: Sequence[T],
    work: Callable[[Sequence[T]], object],
    errors: type[E] | tuple[type[E], ...],
    reject: Callable[[T, E], object],
) -> list[T]:
    """Call ``work``, and halve the items to find those that it refuses. Return the others."""
    try:
        work(items)
    except errors as error:
        if len(items) == 1:
            reject(items[0], error)
            return []
        halves = items[: len(items) // 2], items[len(items) // 2 :]
        return [item for half in halves for item in accepted(half, work, errors, reject)]
    return list(items)
