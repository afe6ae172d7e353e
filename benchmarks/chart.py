"""Draw the small tenant's wait against the other tenant's backlog, as SVG."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

WIDTH, HEIGHT = 800, 380
LEFT, RIGHT, TOP, BOTTOM = 90, 510, 50, 320
WAITS = {0.001: "1 ms", 0.01: "10 ms", 0.1: "100 ms", 1: "1 s", 10: "10 s", 100: "100 s"}
STORES = {"sqlite": "SQLite", "postgres": "PostgreSQL", "redis": "Redis"}
OUR_COLORS = ("#0b6e4f", "#1f9e6e", "#5bbf8f")
FAIR_CELERY = "Celery with make_fair"
FAIR_CELERY_COLORS = ("#1c5fa8", "#5aa0e0")
PEER_COLORS = ("#b3541e", "#7a4fa3", "#c2408a", "#8c6d1f", "#555555")

_STYLE = f'width="{WIDTH}" font-family="sans-serif" font-size="13" fill="#222"'
_MIDDLE = 'text-anchor="middle"'


class Point(NamedTuple):
    """One measurement. If it is ``capped``, the run was stopped and the wait is at least this."""

    library: str
    store: str
    backlog: int
    seconds: float
    capped: bool

    def __str__(self) -> str:
        return f"over {self.seconds:.0f} s (capped)" if self.capped else f"{self.seconds:.3f} s"


def draw(points: Sequence[Point]) -> str:
    """Return a chart with logarithmic axes and one line for each library and store."""
    backlogs = sorted({point.backlog for point in points})
    lines: dict[tuple[str, str], list[Point]] = {}
    for point in sorted(points, key=lambda point: point.library == "vtrr-django"):
        lines.setdefault((point.library, point.store), []).append(point)

    def x(backlog: int) -> float:
        return LEFT + (RIGHT - LEFT) * _fraction(backlog, backlogs[0], backlogs[-1])

    def y(seconds: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * _fraction(seconds, min(WAITS), max(WAITS))

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" {_STYLE}>',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        _text(20, 26, "A small tenant's p99 wait (lower is better)", 'font-weight="bold"'),
        _text((LEFT + RIGHT) / 2, BOTTOM + 45, "Another tenant's waiting jobs", _MIDDLE),
    ]
    for seconds, label in WAITS.items():
        parts.append(f'<path d="M{LEFT} {y(seconds):.0f}H{RIGHT}" stroke="#ddd"/>')
        parts.append(_text(LEFT - 14, y(seconds) + 4, label, 'text-anchor="end"'))
    parts += [_text(x(backlog), BOTTOM + 22, f"{backlog:,}", _MIDDLE) for backlog in backlogs]
    ours = {"vtrr-django": iter(OUR_COLORS), FAIR_CELERY: iter(FAIR_CELERY_COLORS)}
    theirs = iter(PEER_COLORS)
    legend = RIGHT + 35
    for row, ((library, store), line) in enumerate(lines.items()):
        color = next(ours.get(library, theirs))
        stroke, top = f'stroke="{color}" stroke-width="2"', TOP + 8 + 24 * row
        path = " ".join(f"{x(point.backlog):.0f},{y(point.seconds):.0f}" for point in line)
        parts.append(f'<polyline points="{path}" fill="none" {stroke}/>')
        for point in line:
            fill = "white" if point.capped else color
            parts.append(_dot(x(point.backlog), y(point.seconds), fill, stroke))
        parts.append(_dot(legend, top, color, stroke))
        parts.append(_text(legend + 14, top + 4, f"{library}, {STORES[store]}"))
    if capped := [point.seconds for point in points if point.capped]:
        parts.append(_dot(legend, BOTTOM - 4, "white", 'stroke="#222" stroke-width="2"'))
        parts.append(_text(legend + 14, BOTTOM, f"Still waiting after {capped[0]:.0f} s"))
    return "\n".join([*parts, "</svg>\n"])


def _fraction(value: float, low: float, high: float) -> float:
    return math.log(value / low) / math.log(high / low)


def _text(x: float, y: float, text: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{text}</text>'


def _dot(x: float, y: float, fill: str, stroke: str) -> str:
    return f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{fill}" {stroke}/>'
