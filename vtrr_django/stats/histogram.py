"""A histogram of durations with exponential buckets."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from functools import partial
from operator import add
from typing import Final

BOUNDS: Final[tuple[float, ...]] = tuple(0.005 * 2**power for power in range(22))
"""Upper bounds of the buckets in seconds: 5 ms to 2 h 55 min. One more bucket has no bound."""

_BUCKETS = len(BOUNDS) + 1


bucket_of: Final = partial(bisect_left, BOUNDS)
"""Return the index of a duration's bucket. Upper bounds are inclusive."""


class Histogram:
    """Bucket counts and the sum of the durations in seconds."""

    __slots__ = ("counts", "total")

    def __init__(self, counts: Iterable[int] = (), total: float = 0.0) -> None:
        self.counts = [*counts]
        self.counts += [0] * (_BUCKETS - len(self.counts))
        self.total = total

    def __bool__(self) -> bool:
        return any(self.counts)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Histogram):
            return NotImplemented
        return (self.counts, self.total) == (other.counts, other.total)

    __hash__ = None  # type: ignore[assignment] # Instances are mutable.

    def __repr__(self) -> str:
        return f"<Histogram of {self.count}, {self.total:.3f} s>"

    @property
    def count(self) -> int:
        return sum(self.counts)

    def add(self, seconds: float) -> None:
        """Count one duration. Negative values, caused by clock differences, count as 0."""
        seconds = max(0.0, seconds)
        self.counts[bucket_of(seconds)] += 1
        self.total += seconds

    def merge(self, other: Histogram) -> None:
        self.counts = list(map(add, self.counts, other.counts))
        self.total += other.total

    def quantile(self, q: float) -> float | None:
        """Interpolate the quantile ``q`` (0 to 1), up to the last bound. Return None if empty."""
        rank, seen = q * self.count, 0
        for bucket, n in enumerate(self.counts):
            if n and seen + n >= rank:
                if bucket == len(BOUNDS):
                    return BOUNDS[-1]
                lower = BOUNDS[bucket - 1] if bucket else 0.0
                return lower + (BOUNDS[bucket] - lower) * max(0.0, rank - seen) / n
            seen += n
        return None

    def dump(self) -> str:
        """Serialize the histogram for a text column, rounding the sum to microseconds."""
        used = len(self.counts)
        while used and not self.counts[used - 1]:
            used -= 1
        if not used:
            return ""
        return f"{round(self.total, 6)!r} {','.join(map(str, self.counts[:used]))}"

    def merge_dump(self, text: str) -> None:
        total, _, counts = text.partition(" ")
        if counts:
            self.total += float(total)
            mine = self.counts
            for bucket, n in enumerate(counts.split(",")):
                if n != "0":
                    mine[bucket] += int(n)

    @classmethod
    def load(cls, text: str) -> Histogram:
        histogram = cls()
        histogram.merge_dump(text)
        return histogram
