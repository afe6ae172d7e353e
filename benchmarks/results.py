"""The configuration of a benchmark, its results and their table."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median, quantiles
from typing import Any, Literal

from benchmarks.agents import Agent
from benchmarks.chart import Point
from benchmarks.databases import Databases

VTRR_SETTINGS: dict[str, Any] = {
    # The peer keeps all its results, so the app keeps its history too.
    "QUEUES": {"default": {"COMPLETED_RETENTION": None}}
}


@dataclass(frozen=True, kw_only=True, slots=True)
class Target:
    """The required bound for a ratio."""

    bound: float
    at: Literal["least", "most"] = "least"

    def __str__(self) -> str:
        return f"{'>=' if self.at == 'least' else '<='} {self.bound:g}"

    def is_met(self, ratio: float) -> bool:
        """Return whether ``ratio`` is on the right side of the bound."""
        return ratio >= self.bound if self.at == "least" else ratio <= self.bound


@dataclass(frozen=True, kw_only=True, slots=True)
class Result:
    """One row of the table.

    Attributes:
        ratios: One ratio per pair of runs, or the value itself if there is no peer.
        target: The bound for the median ratio, if any.
        profile: The site function that profiles this benchmark.
    """

    database: str
    what: str
    ours: str
    other: str = ""
    ratios: Sequence[float] = ()
    target: Target | None = None
    profile: str | None = None

    @property
    def ratio(self) -> float | None:
        """The median of the ratios."""
        return median(self.ratios) if self.ratios else None

    @property
    def spread(self) -> str:
        """The interquartile range of the ratios."""
        if len(self.ratios) < 2:
            return ""
        low, _, high = quantiles(self.ratios, n=4, method="inclusive")
        return f"{low:.2f}..{high:.2f}"

    @property
    def verdict(self) -> str:
        """Whether the target was met."""
        if self.target is None or self.ratio is None:
            return ""
        return "met" if self.target.is_met(self.ratio) else "SHORT"


@dataclass(frozen=True, kw_only=True, slots=True)
class Bench:
    """The configuration of one benchmark.

    Attributes:
        kind: The database type, or ``redis``.
        peer: The Python interpreter that has the peer installed, if any.
        redis: The Redis URL, if ``kind`` is ``redis``.
        scale: The fraction of the full data set for the admin pages.
        only: Only pages or neighbors with this text in their names are measured.
        points: Collects the measurements for the chart.
    """

    kind: str
    databases: Databases
    quick: bool
    peer: Path | None
    redis: str | None = None
    scale: float = 1.0
    only: str = ""
    points: list[Point] = field(default_factory=list)

    def vtrr(self) -> Agent:
        """Return a process of the app on a fresh database."""
        return self.vtrr_on(self.databases.new(self.kind))

    def vtrr_on(self, database: dict[str, Any], site: str = "vtrr") -> Agent:
        """Return a process of the app on this database, or on Redis."""
        vtrr = VTRR_SETTINGS
        if self.redis is not None:
            store = {"ENGINE": "redis", "URL": self.redis}
            vtrr = {"QUEUES": {"default": vtrr["QUEUES"]["default"] | store}}
        return Agent(site, {"default": database}, vtrr=vtrr)

    def in_redis(self) -> Agent:
        """Return a process with queues in Redis, and vtrr-queue's if that is installed."""
        store = {"ENGINE": "redis", "URL": self.redis}
        queues = {"default": store, "large": store, "ours": store | {"CELERY_QUEUE": "ours"}}
        return Agent(
            "redis_engine",
            {"default": self.databases.new("sqlite")},
            vtrr={"QUEUES": queues},
            celery={"broker_url": self.redis, "task_ignore_result": True},
        )

    def peer_on(self, database: dict[str, Any]) -> Agent:
        """Return a process of the peer on this database."""
        return Agent("tasks_db", {"default": database}, interpreter=self.peer)

    def rounds(self, seconds: float, most: int, least: int = 3) -> Iterator[int]:
        """Yield ``least`` round numbers, then up to ``most`` until ``seconds`` have passed.

        A quick run takes a sixth of the time, and at least one round.
        """
        if self.quick:
            seconds, least = seconds / 6, 1
        deadline = time.monotonic() + seconds
        for number in range(most):
            if number >= least and time.monotonic() > deadline:
                return
            yield number


def rate(per_second: float) -> str:
    """Return a rate as text."""
    return f"{per_second:,.0f}/s"


def table(results: Sequence[Result]) -> str:
    """Format the results as a table."""
    head = ("database", "measured", "vtrr-django", "compared with", "ratio", "", "target", "")
    rows = [head]
    for result in results:
        ratio = "" if result.ratio is None else f"{result.ratio:.2f}"
        target = "" if result.target is None else str(result.target)
        spread = f"({result.spread})" if result.spread else ""
        rows.append(
            (
                *(result.database, result.what, result.ours, result.other),
                *(ratio, spread, target, result.verdict),
            )
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]
    lines.insert(1, "  ".join("-" * width for width in widths))
    return "\n".join(lines)
