"""The default prefetch is bounded by the time that its jobs take."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from tests.clock import Clock
from tests.worker.fakes import MemorySource, burst, running, tune, wait_until
from vtrr_django import conf
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.worker.prefetch_size import largest_size


@pytest.fixture
def source_of(monkeypatch):
    """Return a function that makes a queue whose jobs take these times on the executor's clock."""
    clock = Clock(time.monotonic() + 3600)  # The lease renewer sees no prefetch as overdue.
    tune(monkeypatch, batch_clock=clock)

    def make(runtimes, **config):
        source = MemorySource(**config)
        source.task(lambda context, seconds: clock.sleep(seconds))
        for seconds in runtimes:
            source.put(seconds)
        return source

    return make


def sizes(source):
    burst(source)
    return [call.found for call in source.calls if call.found]


@pytest.mark.parametrize(
    ("seconds", "config", "largest"),
    [
        (0, {}, 100),
        (0.0001, {}, 30),
        (0.001, {}, 10),
        (0.005, {}, 8),
        (0.03, {}, 1),
        (0, {"prefetch": 10}, 10),
        (0.0001, {"prefetch": 150}, 150),
        (0, {"max_timeouts": 1}, 10),
        (0, {"max_timeouts": 2}, 10),
    ],
)
def test_the_largest_prefetch(source_of, seconds, config, largest):
    assert max(sizes(source_of([seconds] * 450, **config))) == largest


@pytest.mark.parametrize(("seconds", "then"), [(0.0003, [10, 10]), (0.006, [1, 2]), (9, [1, 1])])
def test_it_shrinks_at_once_when_jobs_get_slower(source_of, seconds, then):
    found = sizes(source_of([0] * 127 + [seconds] * 150))
    assert found[6:10] == [64, 100, *then]


@pytest.mark.parametrize("jobs", [227, 230], ids=["after an empty lease", "after a short one"])
def test_the_size_is_not_kept_for_the_next_backlog(source_of, jobs):
    source = source_of([0] * jobs)
    burst(source)
    assert [call.n for call in source.calls[8:10]] == [100, 10]


def test_a_slow_job_after_many_fast_ones_keeps_no_other_job(monkeypatch, blocked):
    monkeypatch.setattr("vtrr_django.worker.prefetch_size.LARGE_SECONDS", 60)
    source = MemorySource()
    source.task(lambda context, slow: blocked(context) if slow else None)
    for number in range(2200):
        source.put(number == 2000)
    with running([source]):
        try:
            wait_until(lambda: blocked.began.is_set() and len(source.leased) == 1)
            assert sum(one.kind is OutcomeKind.ACK for one in source.outcomes) == 2000
            assert max(call.found for call in source.calls) > 10
        finally:
            blocked.go.set()


def test_a_stores_reply_can_ask_for_larger_prefetches(source_of):
    source = source_of([0.0001] * 450)
    exchange = source.exchange
    source.exchange = lambda request: replace(exchange(request), is_costly=True)
    assert max(sizes(source)) == 90


@pytest.mark.parametrize(
    ("settings", "threads", "is_costly", "size"),
    [({}, 2, False, 30), ({}, 50, False, 10), ({}, 1, True, 180), ({"PREFETCH": 10}, 1, True, 10)],
)
def test_threads_share_the_time_and_a_store_can_ask_for_more(settings, threads, is_costly, size):
    config = conf.parse({"QUEUES": {"default": settings}}).queues["default"]
    tracker = SimpleNamespace(config=config, is_costly=is_costly)
    assert largest_size(tracker, 0.00005, threads) == size
    assert largest_size(tracker, 0.005, threads) == config.prefetch == 10
