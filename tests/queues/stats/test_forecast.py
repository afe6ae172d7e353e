"""Finish estimates, from the jobs that finished in each ten seconds."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.queues.stats.forecast import SLOT, Finishes, Forecast, HeldJobs, add_finishes

NOW = datetime(2026, 11, 30, 12, 0, 14, tzinfo=UTC)


def tenant(key, waited=3600, **stats):
    stats = {"ready": 599, "leased": 1, "oldest_ready_at": NOW - timedelta(seconds=waited)} | stats
    return PartitionStats(partition_key=key, **stats)


def estimate(slots, *, others=(), running=4, batch=None, held=None, **stats):
    """``slots`` has each tenant's finished jobs per slot. The last one is the current slot."""
    samples, tenants = {}, [tenant("a", **stats), *others]
    for ago, jobs in enumerate(reversed(slots)):
        start, seconds = divmod(int((NOW - ago * SLOT).timestamp()), 300)
        samples[start] = add_finishes(samples.get(start, ""), seconds // 10, jobs)
    one = Finishes([(start * 300_000_000, text) for start, text in samples.items()], 0.5)
    finishes = {each.partition_key: one for each in tenants}
    forecast = Forecast(QueueStats(leased=running), tenants, finishes, NOW, held and {"a": held})
    return forecast.estimate("a", batch)


@pytest.mark.parametrize(
    ("slots", "waited", "per_second"),
    [
        pytest.param([20] * 60 + [3], 3600, 2, id="only some workers reported the current slot"),
        pytest.param([1, 20, 0], 3600, 2, id="workers have just started"),
        pytest.param([500] * 20 + [20] * 7, 3600, 2, id="the rate has changed"),
        pytest.param([4] * 3 + [0] * 2 + [1, 3, 0], 25, 0.3, id="idle before this backlog"),
        pytest.param([1, *[0] * 29] * 3 + [1, 0], 3600, 1 / 300, id="slow jobs"),
        pytest.param([50, *[0] * 9, 50, 0], 3600, 0.5, id="jobs finish together"),
        pytest.param([20] * 20 + [0] * 10, 3600, 0.2, id="jobs have become slower"),
    ],
)
def test_the_rate_is_recent(slots, waited, per_second):
    found = estimate(slots, waited=waited, scheduled=1000)
    assert (found.jobs, found.per_second) == (600, pytest.approx(per_second))
    assert found.remaining.total_seconds() == pytest.approx(600 / per_second)
    assert found.finishes_at == NOW + found.remaining


def test_there_is_no_estimate_without_a_rate_or_jobs():
    assert estimate([]) is estimate([20, 20]) is None
    assert estimate([4, 4, 0, 3, 0], waited=15) is None  # It has just returned from being idle.
    assert estimate([20] * 9, paused=True) is None
    assert estimate([20] * 9, ready=0, leased=0, scheduled=5) is None


def test_there_is_no_estimate_once_the_rate_is_evidently_wrong():
    slots = [20] * 9 + [0] * 3
    assert estimate(slots) is not None
    assert estimate(slots, running=0) is None
    assert estimate(slots, ready=0, leased=6) is None


@pytest.mark.parametrize(
    ("stats", "other", "seconds"),
    [
        # Four workers run 600 + 3 * 200 jobs of half a second.
        ({}, {}, 150),
        ({"limit": 2}, {"ready": 19}, 150),
        ({"rate": "2/s"}, {}, 300),
        ({}, {"waited": 3}, 300),
        ({}, {"ready": 5000}, 300),
    ],
)
def test_workers_become_free_as_other_backlogs_end(stats, other, seconds):
    others = [tenant(key, **{"ready": 199} | other) for key in "bcd"]
    found = estimate([20] * 9, others=others, **stats)
    assert found.remaining.total_seconds() == pytest.approx(seconds)


def test_a_throttle_is_added():
    found = estimate([20] * 9, throttled_until=NOW + timedelta(hours=1))
    assert found.remaining == timedelta(hours=1, minutes=5)


def test_a_batch_waits_for_the_whole_backlog_until_it_has_begun():
    def jobs(pending, completed=0):
        batch = SimpleNamespace(pending=pending, completed=completed, failed=0)
        found = estimate([20] * 9, batch=batch)
        return found and found.jobs

    assert [jobs(100), jobs(99, 1), jobs(0, 100)] == [600, 99, None]


def test_a_lock_limits_how_fast_its_jobs_can_finish():
    found = estimate([200] * 9, held=HeldJobs(jobs=1000, rounds=1000))
    assert (found.jobs, found.remaining.total_seconds()) == (1600, 500)


def test_slow_jobs_have_a_rate_although_their_lock_was_just_passed_on():
    held = HeldJobs(jobs=10, since=NOW - timedelta(hours=1))
    found = estimate([1, *[0] * 29] * 3 + [1, 0], waited=0, ready=0, held=held)
    assert found.remaining.total_seconds() == pytest.approx(11 * 300)
