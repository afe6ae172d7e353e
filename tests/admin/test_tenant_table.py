"""The rows of the tenant table, and the formatting of their values."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.queues.stats.test_histogram import histogram_of
from vtrr_django.admin import markup
from vtrr_django.admin.queues.tenant_rows import TenantRow, tenant_rows
from vtrr_django.admin.queues.tenant_table import sort_rows
from vtrr_django.domain.job import PartitionStats
from vtrr_django.health.status import tenant_state
from vtrr_django.queues.stats.counts import OTHER_TENANTS, TenantCounts

pytestmark = pytest.mark.stores("sqlite")

NOW = datetime(2026, 11, 30, 17, tzinfo=UTC)


def stats(key: str, **more: Any) -> PartitionStats:
    return PartitionStats(partition_key=key, **more)


def test_the_fair_share_is_relative_to_active_tenants(make_queue):
    queue = make_queue(SHARES={"gone": 4}, PARTITION_LIMIT=9)
    found = [stats("a", share=3), stats("b", share=1), stats("idle", share=100)]
    last_hour = {
        "a": TenantCounts(worker_seconds=60, leases=1),
        "b": TenantCounts(worker_seconds=20, leases=1),
        "gone": TenantCounts(worker_seconds=10, leases=1),
        "snoozed": TenantCounts(leases=1),
        OTHER_TENANTS: TenantCounts(worker_seconds=10, leases=1),
    }

    rows = {row.key: row for row in tenant_rows(queue, found, last_hour, NOW)}

    assert {key: row.used for key, row in rows.items()} == {
        "a": 0.6,
        "b": 0.2,
        "gone": 0.1,
        "idle": None,
        "snoozed": None,
    }
    assert {key: row.fair_share for key, row in rows.items() if row.fair_share} == {
        "a": 3 / 8,
        "b": 1 / 8,
        "gone": 4 / 8,
    }
    assert rows["gone"].stats.limit == 9


def test_the_projects_code_is_not_asked_for_the_share_of_each(make_queue):
    def ask(key: str) -> float:
        raise AssertionError("it may need a query for each of a thousand partitions")

    queue = make_queue(SHARES=ask)

    [row] = tenant_rows(queue, [], {"gone": TenantCounts(worker_seconds=1)}, NOW)

    assert (row.stats.share, row.fair_share) == (1, 1)


@pytest.mark.parametrize(
    ("fields", "state"),
    [
        ({"ready": 2, "leased": 1, "limit": 1}, "limit"),
        ({"ready": 2, "leased": 1, "limit": 2}, "waiting"),
        ({"ready": 2, "leased": 1}, "waiting"),
        ({"leased": 1, "scheduled": 1}, "running"),
        ({"scheduled": 1}, "scheduled"),
        ({"ready": 1, "paused": True}, "paused"),
        ({}, "idle"),
    ],
)
def test_a_state_says_why_a_partition_waits(fields, state):
    assert state in tenant_state(stats("a", **fields))


def test_the_unknown_comes_last_whichever_way_one_sorts():
    def at(key: str, ago: int | None) -> TenantRow:
        since = None if ago is None else NOW - timedelta(seconds=ago)
        return TenantRow(stats=stats(key, oldest_ready_at=since), last_hour=TenantCounts(), now=NOW)

    rows = [at("a", 5), at("b", None), at("d", 9), at("c", 9)]

    assert [row.key for row in sort_rows(rows, "oldest")] == ["a", "c", "d", "b"]
    assert [row.key for row in sort_rows(rows, "-oldest")] == ["c", "d", "a", "b"]


@pytest.mark.parametrize(
    ("sort", "keys"),
    [("-p95", ["slow", "fast"]), ("-seconds", ["slow", "fast"]), ("-lag", ["fast", "slow"])],
)
def test_tenants_can_be_sorted_by_hourly_statistics(sort, keys):
    slow, fast = histogram_of([60]), histogram_of([0.1])
    rows = [
        TenantRow(stats=stats("fast", lag=2), last_hour=TenantCounts(waits=fast), now=NOW),
        TenantRow(
            stats=stats("slow", lag=1),
            last_hour=TenantCounts(waits=slow, worker_seconds=5),
            now=NOW,
        ),
    ]

    assert [row.key for row in sort_rows(rows, sort)] == keys


@pytest.mark.parametrize(
    ("seconds", "told"),
    [
        *((None, "–"), (0, "0.0 s"), (0.0004, "< 1 ms"), (0.05, "50 ms"), (0.123, "0.1 s")),
        *((9.96, "10.0 s"), (12.4, "12 s"), (119, "119 s"), (180, "3 min")),
        *((7500, "2 h 5 min"), (350_000, "4 d 1 h")),
    ],
)
def test_durations_are_short(seconds, told):
    assert markup.duration(seconds) == told


def test_numbers_are_grouped_and_parts_are_percents():
    assert markup.number(1234567) == "1,234,567"
    assert markup.number(0.25) == "0.25"
    assert markup.number(0.1234567) == "0.1234567"
    assert markup.number(0.1 + 0.2) == "0.3"
    assert markup.number(1e6) == "1,000,000"
    assert markup.number(None) == "–"
    assert [markup.percent(one) for one in (None, 0.0, 0.004, 0.5, 1.0)] == [
        *("–", "0 %", "< 1 %", "50 %", "100 %")
    ]


def test_timestamps_use_the_current_time_zone(settings):
    settings.TIME_ZONE = "Europe/Berlin"

    assert markup.timestamp(NOW) == "2026-11-30 18:00:00"
    assert markup.clock(NOW) == "18:00"
    assert "(in 60 s)" in markup.absolute_time(NOW + timedelta(minutes=1), NOW)
    assert "(3 min ago)" in markup.absolute_time(NOW - timedelta(minutes=3), NOW)
    assert markup.absolute_time(None) == markup.EMPTY
    assert ">3 min ago<" in markup.relative_time(NOW - timedelta(minutes=3), NOW)


def test_without_time_zones_the_history_is_of_the_projects_zone(settings):
    settings.USE_TZ = False
    settings.TIME_ZONE = "Europe/Berlin"

    assert markup.aware(datetime(2026, 11, 30, 18)) == NOW  # noqa: DTZ001
    assert markup.aware(NOW) is NOW
    assert markup.aware(None) is None
