"""Draw charts as SVG on the server.

Labels are HTML around the SVG, so that they wrap and stay readable when it is scaled. The SVG has
no inline styles, which a strict Content Security Policy would block.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext, ngettext

from vtrr_django.admin.markup import name, number

# Sizes in SVG units.
COLUMN_WIDTH: Final = 10
HEIGHT: Final = 120
BAR_HEIGHT: Final = 24

LABEL_HEIGHT_REM: Final = 1.5  # This must match admin.css.


class Series(NamedTuple):
    """Values over time. None means that there is no data."""

    label: str
    values: Sequence[float | None]
    css: str


class Bar(NamedTuple):
    """A horizontal bar, optionally with a darker ``inner`` part or a ``mark`` across it.

    ``cells`` is its row in the data table. The first two are also shown beside the bar.
    """

    label: str
    value: float
    cells: Sequence[str]
    inner: float | None = None
    mark: float | None = None
    css: str = "vtrr-s1"


@dataclass(slots=True)
class Plot:
    """A chart with its labels and data table. ``svg`` stays empty if there is no data."""

    id: str
    title: str
    description: str
    svg: str = ""
    top: str = ""
    legend: Sequence[tuple[str, str]] = ()
    labels: Sequence[tuple[str, str]] = ()
    headers: Sequence[str] = ()
    rows: Sequence[Sequence[str]] = ()

    def sparkline(self, series: Sequence[Series]) -> str:
        """Return only the SVG of a small column chart."""
        columns = _stack(series)
        return self._svg(columns, "vtrr-spark", COLUMN_WIDTH * len(columns), HEIGHT)

    def columns(self, times: Sequence[str], series: Sequence[Series]) -> Plot:
        """Draw a stacked column for each time, with the first series at the bottom."""
        self.legend = [(item.css, name(item.label)) for item in series]
        if peak := int(_peak(series)):
            columns = [
                _with_tooltip(column, index, times[index], series)
                for index, column in enumerate(_stack(series))
            ]
            self.svg = self._svg(columns, "vtrr-columns", COLUMN_WIDTH * len(times), HEIGHT)
            self.top = ngettext("%s job", "%s jobs", peak) % number(peak)
            self.headers = [gettext("Time"), *(name(item.label) for item in series)]
            values = (map(number, item.values) for item in series)
            self.rows = [list(row) for row in zip(times, *values, strict=True)]
        return self

    def bars(self, bars: Sequence[Bar]) -> Plot:
        """Draw horizontal bars."""
        if peak := max((max(bar.value, bar.mark or 0.0) for bar in bars), default=0.0):
            shapes = [_bar(bar, index * BAR_HEIGHT, 100 / peak) for index, bar in enumerate(bars)]
            height = format_html(' height="{}rem"', len(bars) * LABEL_HEIGHT_REM)
            self.svg = self._svg(shapes, "vtrr-horizontal", 100, BAR_HEIGHT * len(bars), height)
            self.labels = [(name(bar.label), " / ".join(bar.cells[:2])) for bar in bars]
            self.rows = [[name(bar.label), *bar.cells] for bar in bars]
        return self

    def _svg(self, shapes: list[str], css: str, width: int, height: int, attrs: str = "") -> str:
        return format_html(
            '<svg class="vtrr-plot {css}" role="img" aria-labelledby="{id}-t" '
            'aria-describedby="{id}-d" viewBox="0 0 {size}" preserveAspectRatio="none" '
            'focusable="false"{attrs}><title id="{id}-t">{title}</title>'
            '<desc id="{id}-d">{description}</desc>{shapes}</svg>',
            css=css,
            id=self.id,
            size=f"{width} {height}",
            attrs=attrs,
            title=self.title,
            description=self.description,
            shapes=_join(shapes),
        )


def _peak(series: Sequence[Series]) -> float:
    stacks = zip(*(item.values for item in series), strict=True)
    return max((sum(value or 0 for value in stack) for stack in stacks), default=0)


def _stack(series: Sequence[Series]) -> list[str]:
    scale, columns = HEIGHT / (_peak(series) or 1), []
    for index in range(len(series[0].values)):
        x, top, rects = index * COLUMN_WIDTH, float(HEIGHT), []
        for item in series:
            if value := item.values[index]:
                height = max(value * scale, 1.0)  # Keep small values visible.
                top = max(0.0, top - height)
                rects.append(_rect(item.css, x + 1, top, COLUMN_WIDTH - 2, height))
        columns.append(_join(rects))
    return columns


def _with_tooltip(column: str, index: int, time: str, series: Sequence[Series]) -> str:
    values = [(item.label, item.values[index]) for item in series]
    text = ", ".join(f"{label} {number(value)}" for label, value in values if value)
    if not text:
        known = any(value is not None for _, value in values)
        text = gettext("No jobs") if known else gettext("No data")
    hover_area = _rect("vtrr-hit", index * COLUMN_WIDTH, 0, COLUMN_WIDTH, HEIGHT)
    return format_html("<g><title>{}: {}</title>{}{}</g>", time, text, hover_area, column)


def _bar(bar: Bar, y: int, scale: float) -> str:
    parts = [(bar.css, bar.value)]
    if bar.inner is not None:
        parts = [(f"{bar.css} vtrr-outer", bar.value), (bar.css, bar.inner)]
    shapes = [_rect(css, 0, y + 5, max(n * scale, 0.3), BAR_HEIGHT - 10) for css, n in parts]
    if bar.mark is not None:
        line = (
            '<line class="vtrr-mark" x1="{0}" y1="{1}" x2="{0}" y2="{2}" '
            'vector-effect="non-scaling-stroke"/>'
        )
        x = f"{min(bar.mark * scale, 99.7):.5g}"
        shapes.append(format_html(line, x, y + 2, y + BAR_HEIGHT - 2))
    return _join(shapes)


def _rect(css: str, x: float, y: float, width: float, height: float) -> str:
    values = (f"{value:.5g}" for value in (x, y, width, height))
    return format_html('<rect class="{}" x="{}" y="{}" width="{}" height="{}"/>', css, *values)


def _join(shapes: Iterable[str]) -> str:
    return format_html_join("", "{}", ((shape,) for shape in shapes))
