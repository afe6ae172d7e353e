"""Plots: what they draw, and that their numbers can be read as well."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from tests.admin.html import Page, numbers
from tests.queues.stats.test_histogram import histogram_of
from vtrr_django.admin.plots import Bar, Plot, Series
from vtrr_django.admin.queues import charts
from vtrr_django.admin.queues.tenant_rows import TenantRow
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.domain.job import PartitionStats
from vtrr_django.queues.stats.counts import OTHER_TENANTS, TenantCounts
from vtrr_django.queues.stats.reader import Minute
from vtrr_django.queues.stats.writer import TOP_BACKLOGS

START = datetime(2026, 11, 30, 17, tzinfo=UTC)


def rects(svg: str) -> list[tuple[str, float, float, float, float]]:
    return [
        (rect["class"], *(float(rect[name]) for name in ("x", "y", "width", "height")))
        for rect in Page(svg).select("rect")
    ]


def minutes(*ready: dict[str, int] | None) -> list[Minute]:
    return [
        Minute(
            at=START + timedelta(minutes=n),
            ready=None if one is None else sum(one.values()),
            waiting={} if one is None else {key: n for key, n in one.items() if key != "-"},
        )
        for n, one in enumerate(ready)
    ]


def row(key: str, seconds: float, total: float, fair_share: float) -> TenantRow:
    return TenantRow(
        stats=PartitionStats(partition_key=key),
        last_hour=TenantCounts(worker_seconds=seconds),
        now=None,
        used=seconds / total,
        fair_share=fair_share,
    )


# -- drawing -----------------------------------------------------------------------


def test_columns_are_stacked_to_scale():
    series = [
        Series(label="one", values=[1, 2, None], css="a"),
        Series(label="two", values=[3, 0, None], css="b"),
    ]

    plot = Plot("p", "Title", "Words").columns(["0:00", "0:01", "0:02"], series)

    drawn = [one for one in rects(plot.svg) if one[0] != "vtrr-hit"]
    assert drawn == [("a", 1, 90, 8, 30), ("b", 1, 0, 8, 90), ("a", 11, 60, 8, 60)]
    assert plot.top == "4 jobs"
    assert plot.rows == [["0:00", "1", "3"], ["0:01", "2", "0"], ["0:02", "–", "–"]]
    assert [numbers(text) for text in Page(plot.svg).texts("g title")][::2] == [[1, 3], []]


def test_few_are_seen_beside_many():
    series = [Series(label="one", values=[1, 1_000_000], css="a")]

    plot = Plot("p", "Title", "Words").columns(["0:00", "0:01"], series)

    assert [one[4] for one in rects(plot.svg) if one[0] == "a"] == [1, 120]


def test_lying_bars_have_an_inner_part_and_a_mark():
    bars = [
        Bar(label="one", value=4, inner=1, cells=["1", "4"]),
        Bar(label="two", value=2, mark=3, cells=["2", "3"]),
    ]

    plot = Plot("p", "Title", "Words").bars(bars)

    assert [(x, y, width) for _, x, y, width, _ in rects(plot.svg)] == [
        (0, 5, 100),
        (0, 5, 25),
        (0, 29, 50),
    ]
    [mark] = Page(plot.svg).select("line")
    assert (float(mark["x1"]), float(mark["y1"]), float(mark["y2"])) == (75, 26, 46)
    assert [row[1:] for row in plot.rows] == [["1", "4"], ["2", "3"]]


@pytest.mark.parametrize("hostile", ["</desc><script>alert(1)</script>", '"><img onerror=x>', "&"])
def test_a_plot_has_an_escaped_accessible_description(hostile):
    series = [Series(label=hostile, values=[1], css="a")]

    svg = Plot("p", f"Title {hostile}", f"Words {hostile}").columns(["0:00"], series).svg
    page = Page(svg)

    assert page.unsafe == []
    assert {one.tag for one in page.descendants} == {"svg", "title", "desc", "g", "rect"}
    [drawing] = page.select("svg")
    assert drawing["role"] == "img"
    ids = {one["id"] for one in page.select("title") + page.select("desc") if "id" in one.attrs}
    assert {drawing["aria-labelledby"], drawing["aria-describedby"]} == ids
    assert page.text.count(hostile) == 3


def test_nothing_is_drawn_where_there_is_nothing():
    nothing = [Series(label="a", values=[0, None], css="a")]
    assert not Plot("p", "T", "D").columns(["a", "b"], nothing).svg
    assert not Plot("p", "T", "D").columns([], []).svg
    assert not Plot("p", "T", "D").bars([]).svg
    assert not charts.throughput([]).svg
    assert not charts.backlog([], TenantNames()).svg
    assert not charts.wait_time({}, TenantNames()).svg
    assert not charts.worker_time([], {}, TenantNames()).svg
    assert rects(Plot("p", "T", "D").sparkline(nothing)) == []


# -- what is drawn -----------------------------------------------------------------


def test_the_largest_backlogs_have_a_colour_and_the_rest_are_combined():
    lines = {f"t{n}": 100 - n for n in range(charts.MAX_SERIES)} | {"small": 1, "-": 5}

    plot = charts.backlog(minutes(lines, None, {"t0": 7}), TenantNames())

    assert [str(head).count("bdi") for head in plot.headers] == [0] + [2] * (charts.MAX_SERIES + 1)
    first, gap, last = plot.rows
    assert first[1:] == [*(str(100 - n) for n in range(charts.MAX_SERIES)), "6"]
    assert set(gap[1:]) == {"–"}
    assert last[1:] == ["7", *["0"] * charts.MAX_SERIES]
    assert len({css for css, _ in plot.legend}) == charts.MAX_SERIES + 1


def test_a_backlog_that_was_not_sampled_is_shown_as_unknown():
    others = {f"o{n}": 50 for n in range(TOP_BACKLOGS)}
    known = {"acme": 9_000}

    plot = charts.backlog(minutes(known, others | {"-": 40}, known | {"-": 0}), TenantNames())

    assert Page(str(plot.headers[1])).text == "acme"
    first, full, last = plot.rows
    assert (first[1], full[1], last[1]) == ("9,000", "–", "9,000")
    assert full[-1] == str(50 * (TOP_BACKLOGS - charts.MAX_SERIES + 1) + 40)


def test_those_who_waited_longest_have_the_bars():
    last_hour = {
        f"t{n:02}": TenantCounts(waits=histogram_of([2.0**n / 100] * 9)) for n in range(15)
    }
    last_hour[OTHER_TENANTS] = TenantCounts(waits=histogram_of([1000]))
    last_hour["never"] = TenantCounts()

    plot = charts.wait_time(last_hour, TenantNames())

    names = [Page(str(row[0])).text for row in plot.rows]
    assert names[0] not in last_hour, "The combined bar has a label of its own."
    assert names[1:] == [f"t{n:02}" for n in range(14, 5, -1)]
    assert plot.rows[1][3] == "9"


def test_worker_time_is_compared_with_the_fair_share():
    rows = [row("a", 60, 100, 0.25), row("b", 30, 100, 0.75)]
    last_hour = {"a": TenantCounts(worker_seconds=60), "b": TenantCounts(worker_seconds=30)}

    plot = charts.worker_time(
        rows, last_hour | {OTHER_TENANTS: TenantCounts(worker_seconds=10)}, TenantNames()
    )

    assert [numbers(" ".join(r[1:])) for r in plot.rows] == [[60, 25, 60], [30, 75, 30], [10, 10]]
    assert len(Page(plot.svg).select("line")) == 2, "what all others are due is not known"


def test_beyond_the_bars_the_rest_is_together():
    rows = [row(f"t{n:02}", 5, 100, 0.05) for n in range(20)]

    plot = charts.worker_time(rows, {one.key: one.last_hour for one in rows}, TenantNames())

    assert [numbers(r[1]) for r in plot.rows] == [[5]] * charts.MAX_BARS + [[50]]
    assert numbers(plot.rows[-1][2]) == [50]
