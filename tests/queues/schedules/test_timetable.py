"""Due times of cron expressions and intervals."""

import random
import sys
from datetime import UTC, datetime, timedelta

import pytest

from tests.errors import invalid
from vtrr_django.queues.schedules.timetable import Timetable


def utc(text):
    return datetime.fromisoformat(f"2026-{text}").replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("cron", "zone", "after", "expected"),
    [
        ("30 2 * * *", "Europe/Berlin", "03-28 01:30", ["03-29 01:00", "03-30 00:30"]),
        ("30 2 * * *", "Europe/Berlin", "10-24 00:30", ["10-25 00:30", "10-26 01:30"]),
        ("30 2 * * *", "Europe/Berlin", "10-25 01:10", ["10-26 01:30"]),
        ("30 * * * *", "Europe/Berlin", "10-25 00:00", ["10-25 00:30", "10-25 01:30"]),
        ("@daily", "America/Santiago", "09-05 04:00", ["09-06 04:00", "09-07 03:00"]),
        ("15 2 * * *", "Australia/Lord_Howe", "10-03 00:00", ["10-03 15:30", "10-04 15:15"]),
        (" 0  9 * * Mon-Fri ", "UTC", "12-25 09:00", ["12-28 09:00"]),
    ],
)
def test_cron_across_clock_changes(cron, zone, after, expected):
    timetable, at = Timetable.of(cron, None), utc(after)
    assert [at := timetable.first(at, zone) for _ in expected] == list(map(utc, expected))


@pytest.mark.parametrize(
    ("weekdays", "expected"),
    [
        ("SAT-SUN", {6, 7}),
        ("MON-SUN", {1, 2, 3, 4, 5, 6, 7}),
        ("fri-Sun,tue", {2, 5, 6, 7}),
        ("tue,3-0/2", {2, 3, 5, 7}),
        ("sun-sun,0-0", {7}),
    ],
)
def test_a_weekday_range_can_end_on_sunday(weekdays, expected):
    timetable, at = Timetable.of(f"0 9 * * {weekdays}", None), utc("01-01 00:00")
    assert {(at := timetable.first(at, "UTC")).isoweekday() for _ in range(7)} == expected


def test_intervals_do_not_depend_on_when_a_worker_started():
    timetable = Timetable.of(None, timedelta(minutes=5))
    assert timetable.first(utc("01-01 10:03:20"), "Asia/Kathmandu") == utc("01-01 10:05")
    assert timetable.first(utc("01-01 10:05"), "UTC") == utc("01-01 10:10")


@pytest.mark.parametrize("cron", ["30 2 * * *", "*/20 1-3 * * *", "0,30 2 * * sun"])
def test_the_newest_time_is_the_last_that_iterating_finds(cron):
    timetable, rng = Timetable.of(cron, None), random.Random(cron)
    for change in ("03-29 01:00", "10-25 01:00") * 15:
        after = utc(change) - timedelta(minutes=10 * rng.randrange(500))
        until = utc(change) + timedelta(minutes=10 * rng.randrange(-6, 12))
        last = None
        while (due := timetable.first(last or after, "Europe/Berlin")) <= until:
            last = due
        assert timetable.newest(after, until, "Europe/Berlin") == last


def test_only_cron_needs_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "cronsim", None)
    assert Timetable.of(None, 60).first(utc("01-01 00:00"), "UTC") == utc("01-01 00:01")
    with invalid("cron") as caught:
        Timetable.of("@daily", None)
    assert "vtrr-django[cron]" in str(caught.value)
