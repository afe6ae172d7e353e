"""A histogram of durations with exponential buckets."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from functools import partial
from operator import add, mul
from typing import Final

BOUNDS: Final[tuple[float, ...]] = tuple(0.005 * 2**power for power in range(22))
"""Upper bounds of the buckets in seconds: 5 ms to 2 h 55 min. One more bucket has no bound."""

_BUCKETS = len(BOUNDS) + 1
_LOWER_BOUNDS = (0.0, *BOUNDS[:-1])
_WIDTHS = tuple(upper - lower for lower, upper in zip(_LOWER_BOUNDS, BOUNDS, strict=True))
_SQUARED_WIDTHS = tuple(width**2 for width in _WIDTHS)
_MIDDLES = tuple(upper - width / 2 for upper, width in zip(BOUNDS, _WIDTHS, strict=True))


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
        """Estimate the quantile ``q`` (0 to 1) so that it agrees with the sum. None if empty."""
        rank, seen = q * self.count, 0
        for bucket, n in enumerate(self.counts):
            if n and seen + n >= rank:
                return self._estimate(bucket, 0.5 if n == 1 else max(0.0, rank - seen) / n)
            seen += n
        return None

    def _estimate(self, bucket: int, fraction: float) -> float:
        """Interpolate within the widest part of a bucket that has its mean in the middle."""
        mean = self._mean_of(bucket)
        if bucket == len(BOUNDS):
            return mean
        lower, upper = _LOWER_BOUNDS[bucket], BOUNDS[bucket]
        reach = min(mean - lower, upper - mean)
        return min(max(mean + reach * (2 * fraction - 1), lower), upper)

    def _mean_of(self, wanted: int) -> float:
        """Estimate the mean of a bucket that is not empty.

        Each mean starts in the middle of its bucket. They are then moved until they add up to
        the sum. Wide buckets move most, because the least is known about their durations.
        """
        *counts, unbounded = self.counts
        excess = self.total - sum(map(mul, counts, _MIDDLES))
        if unbounded:  # These could account for any sum.
            return (
                max(BOUNDS[-1], excess / unbounded) if wanted == len(BOUNDS) else _MIDDLES[wanted]
            )
        shift = 0.0
        for bucket in reversed(range(wanted, len(BOUNDS))):
            if counts[bucket]:
                width = _WIDTHS[bucket]
                weight = sum(map(mul, counts[: bucket + 1], _SQUARED_WIDTHS))
                shift = min(max(excess * width**2 / weight, -width / 2), width / 2)
                excess -= counts[bucket] * shift
        return _MIDDLES[wanted] + shift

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
