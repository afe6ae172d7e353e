"""Draw the results of the benchmarks ``waits`` and ``replay`` as SVG."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import cycle
from typing import NamedTuple

WIDTH, HEIGHT = 800, 380
LEFT, RIGHT, TOP, BOTTOM = 90, 510, 50, 320
WAITS = {0.001: "1 ms", 0.01: "10 ms", 0.1: "100 ms", 1: "1 s", 10: "10 s", 100: "100 s"}
STORES = {"sqlite": "SQLite", "postgres": "PostgreSQL", "redis": "Redis"}
OUR_COLORS = ("#0b6e4f", "#1f9e6e", "#5bbf8f")
FAIR_CELERY = "Celery with make_fair"
FAIR_CELERY_COLORS = ("#1c5fa8", "#5aa0e0")
PEER_COLORS = ("#b3541e", "#7a4fa3", "#c2408a", "#8c6d1f", "#555555")
REPLAY_WAITS = {1: "1 s", 60: "1 min", 3600: "1 h"}
REPLAY_COLORS = ("#0b6e4f", "#5bbf8f", "#1c5fa8", "#5aa0e0", "#b3541e")

_BOLD = 'font-weight="bold"'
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


class Curve(NamedTuple):
    """The sorted waits of one kind of job, on one side of a replay."""

    kind: str
    side: str
    store: str
    waits: Sequence[float]


def draw_curves(curves: Sequence[Curve]) -> str:
    """Return a panel for each kind of job, with the part that had started after each wait."""
    kinds = list(dict.fromkeys(curve.kind for curve in curves))
    sides = list(dict.fromkeys(curve.side for curve in curves))
    colors = dict(zip(sides, REPLAY_COLORS, strict=False))
    top, bottom, width = 75, 290, (WIDTH - 50) / len(kinds)
    parts = [*_frame(), _text(20, 26, "Jobs started after a wait (higher is better)", _BOLD)]

    def x(kind: str, seconds: float) -> float:
        low, high = min(REPLAY_WAITS), 8 * max(REPLAY_WAITS)
        part = _fraction(min(high, max(low, seconds)), low, high)
        return 60 + width * kinds.index(kind) + (width - 35) * part

    def y(percent: float) -> float:
        return bottom - (bottom - top) * percent / 100

    parts += [_text(52, y(p) + 4, f"{p}%", 'text-anchor="end"') for p in (0, 50, 90)]
    for kind in kinds:
        left, right = x(kind, 0), x(kind, math.inf)
        parts.append(_text((left + right) / 2, top - 15, kind.capitalize(), _MIDDLE))
        for percent in (0, 50, 90):
            parts.append(f'<path d="M{left:.0f} {y(percent):.0f}H{right:.0f}" stroke="#ddd"/>')
        for seconds, label in REPLAY_WAITS.items():
            parts.append(f'<path d="M{x(kind, seconds):.0f} {top}V{bottom}" stroke="#ddd"/>')
            parts.append(_text(x(kind, seconds), bottom + 20, label, _MIDDLE))
    for kind, side, _, waits in reversed(curves):
        line = (f"{x(kind, waits[(len(waits) - 1) * p // 100]):.0f},{y(p):.0f}" for p in range(101))
        stroke = f'stroke="{colors[side]}" stroke-width="2"'
        parts.append(f'<polyline points="{" ".join(line)}" fill="none" {stroke}/>')
    left = 60
    for side, color in colors.items():
        parts += [_dot(left, HEIGHT - 30, color, ""), _text(left + 10, HEIGHT - 26, side)]
        left += 40 + 7 * len(side)
    return "\n".join([*parts, "</svg>\n"])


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
        *_frame(),
        _text(20, 26, "A small tenant's p99 wait (lower is better)", _BOLD),
        _text((LEFT + RIGHT) / 2, BOTTOM + 45, "Another tenant's waiting jobs", _MIDDLE),
    ]
    for seconds, label in WAITS.items():
        parts.append(f'<path d="M{LEFT} {y(seconds):.0f}H{RIGHT}" stroke="#ddd"/>')
        parts.append(_text(LEFT - 14, y(seconds) + 4, label, 'text-anchor="end"'))
    parts += [_text(x(backlog), BOTTOM + 22, f"{backlog:,}", _MIDDLE) for backlog in backlogs]
    ours = {"vtrr-django": iter(OUR_COLORS), FAIR_CELERY: iter(FAIR_CELERY_COLORS)}
    theirs = cycle(PEER_COLORS)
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


def _frame() -> list[str]:
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" {_STYLE}>',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
    ]


def _fraction(value: float, low: float, high: float) -> float:
    return math.log(value / low) / math.log(high / low)


def _text(x: float, y: float, text: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{text}</text>'


def _dot(x: float, y: float, fill: str, stroke: str) -> str:
    return f'<circle cx="{x:.0f}" cy="{y:.0f}" r="4" fill="{fill}" {stroke}/>'
