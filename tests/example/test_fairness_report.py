from __future__ import annotations

import pytest

from example_project.demo import fairness_report as report
from example_project.demo.fairness_report import Run, Waits


def run(arrival: float, seconds: float, *, start: float = 0.0, tenant: str = "a") -> Run:
    return Run(tenant=tenant, arrival=arrival, start=start, end=start + seconds)


def test_the_next_job_goes_to_the_worker_that_is_free_first():
    runs = [run(0, 10), run(0, 2), run(0, 2), run(0, 1), run(0, 1)]

    assert report.fifo_starts(runs, 2) == [0, 0, 2, 4, 5]


def test_fifo_follows_the_order_of_arrival():
    runs = [run(2, 1), run(0, 10), run(1, 5)]

    assert report.fifo_starts(runs, 1) == [15, 0, 10]


def test_the_comparison_adds_up():
    runs = [
        run(0, 4, start=0, tenant="big"),
        run(0, 4, start=4, tenant="big"),
        run(0, 4, start=10, tenant="big"),
        run(1, 2, start=8, tenant="small"),
    ]

    big, small = report.compare(runs, 1)

    assert (big.tenant, big.jobs) == ("big", 3)
    assert big.fair == Waits(p50=4, p95=10, longest=10)
    assert big.fifo == Waits(p50=4, p95=8, longest=8)
    assert (small.tenant, small.jobs) == ("small", 1)
    assert small.fair == Waits(p50=7, p95=7, longest=7)
    assert small.fifo == Waits(p50=11, p95=11, longest=11)


def test_jobs_that_start_while_a_tenant_waits_overtake_it():
    runs = [
        run(0, 1, start=0, tenant="big"),
        run(0, 1, start=2, tenant="big"),
        run(0, 1, start=3, tenant="big"),
        run(0, 1, start=9, tenant="big"),
        run(1, 1, start=2.5, tenant="small"),
        run(1, 1, start=4, tenant="small"),
    ]

    assert report.overtaken(runs, "small") == 2
    assert report.overtaken(runs, "big") == 2
    assert report.most_overtaken(runs, "small", 1) == 6


def test_the_table_shows_every_figure_in_its_column():
    runs = [run(0, 3, tenant="big"), run(1, 2, start=1.5, tenant="a longer name")]

    lines = report.table(report.compare(runs, 1)).splitlines()

    assert lines[3].split() == ["a", "longer", "name", "1", "|", *["0.50"] * 3, "|", *["2.00"] * 3]
    assert lines[4].split() == ["big", "1", "|", *["0.00"] * 3, "|", *["0.00"] * 3]
    assert len({line.rindex("|") for line in lines[3:]}) == 1


def test_the_longest_bar_is_full_and_the_shortest_is_still_there():
    assert report.bar(1.0) == "█" * report.BAR_WIDTH
    assert report.bar(0.5) == "█" * (report.BAR_WIDTH // 2)
    assert report.bar(0.0) == "▏"
    assert report.bar(1.0, unicode=False) == "#" * report.BAR_WIDTH
    assert report.bar(0.0, unicode=False) == "#"


def test_the_picture_puts_all_tenants_on_one_scale():
    runs = [
        run(0, 10, start=0, tenant="big"),
        run(0, 10, start=10, tenant="big"),
        run(1, 1, start=3.5, tenant="small"),
    ]

    rows = report.picture(report.compare(runs, 1), unicode=False).splitlines()

    width = {name: row.count("#") for name, row in zip("ABCDEF", rows, strict=True)}
    assert width["F"] == report.BAR_WIDTH  # small, FIFO: 19 s, the longest
    assert width["E"] == round(2.5 / 19 * report.BAR_WIDTH)
    assert width["B"] == width["C"] == round(10 / 19 * report.BAR_WIDTH)
    assert rows[5].endswith("19.00 s")


def test_without_any_wait_there_is_still_a_picture():
    assert "0.00 s" in report.picture(report.compare([run(0, 1)], 1))


@pytest.mark.parametrize(
    ("encoding", "expected"),
    [("utf-8", True), ("ascii", False), ("latin-1", False), (None, False), ("no such", False)],
)
def test_bars_need_an_encoding_that_has_them(encoding, expected):
    assert report.can_show_bars(encoding) is expected
