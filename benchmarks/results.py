"""The results of benchmarks, and their table."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from statistics import median, quantiles
from typing import NamedTuple

from benchmarks.chart import Curve, Point


class BenchmarkFailed(Exception):
    """A benchmark could not be set up, or did not finish."""


class Result(NamedTuple):
    """One row of the table. ``ratios`` has one item for each round. The last two are charted."""

    what: str
    ours: str
    other: str = ""
    ratios: Sequence[float] = ()
    points: Sequence[Point] = ()
    curves: Sequence[Curve] = ()


def compare(
    what: str,
    show: Callable[[float], str],
    ours: Sequence[float],
    peer: str,
    theirs: Sequence[float],
) -> Result:
    """Return the medians of both sides, and our value divided by the peer's in each round."""
    ratios = [one / other for one, other in zip(ours, theirs, strict=True)]
    return Result(what, show(median(ours)), f"{peer} {show(median(theirs))}", ratios)


def p99(values: Sequence[float]) -> float:
    return quantiles(values, n=100, method="inclusive")[98]


def rate(per_second: float) -> str:
    return f"{per_second:,.0f}/s"


def milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:,.2f} ms"


def megabytes(size: float) -> str:
    return f"{size:.1f} MB"


def table(results: Sequence[tuple[str, Result]]) -> str:
    """Format pairs of a store and a result."""
    rows = [("database", "measured", "vtrr-django", "compared with", "ratio (quartiles)")]
    for store, result in results:
        rows.append((store, result.what, result.ours, result.other, _ratio(result.ratios)))
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    lines.insert(1, "  ".join("-" * width for width in widths))
    return "\n".join(lines)


def _ratio(ratios: Sequence[float]) -> str:
    if len(ratios) < 2:
        return f"{ratios[0]:.2f}" if ratios else ""
    low, middle, high = quantiles(ratios, n=4, method="inclusive")
    return f"{middle:.2f} ({low:.2f}..{high:.2f})"
