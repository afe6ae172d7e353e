"""A real worker that is busy with one queue when another gets jobs."""

import itertools
import threading
import time

import pytest

from tests.combinations import combinations
from tests.races.waiting import until
from tests.starvation.workers import working
from vtrr_django import StoreUnavailable, get_queue

pytestmark = pytest.mark.stores("sqlite", "postgres", "redis")


def sleeper(queue, starts):
    """Return a task that appends its queue to ``starts``, and then sleeps."""

    @queue.task
    def sleep(self, seconds):
        starts.append(queue)
        time.sleep(seconds)

    return sleep


@pytest.mark.parametrize("slots", [1, pytest.param(4, marks=pytest.mark.extended)])
def test_a_job_gets_the_next_free_slot_during_a_flood_in_another_queue(make_queues, slots):
    default, nightly = make_queues({}, {})
    starts = []
    upload, rebuild = sleeper(default, starts), sleeper(nightly, starts)
    with working(default, nightly, slots=slots):
        rebuild.queue("large", [{"args": [0.1]}] * 100 * slots)
        until(lambda: len(starts) >= 6 * slots, "a busy worker")
        upload.enqueue(0, partition_key="small")
        before = len(starts)
        until(lambda: default in starts, "the upload")
    # The slots may be refilled while the notification is on its way.
    assert starts.index(default) - before <= 3 * slots


@pytest.mark.extended
@combinations(
    ("sqlite", 1),
    ("postgres", 2),
    ("redis", 4),
    store=["sqlite", "postgres", "redis"],
    slots=[1, 2, 4],
)
def test_busy_queues_get_equal_parts_of_the_time(make_queues, slots):
    lengths = {1: [0.4, 0.1], 2: [0.4, 0.1, 0.2], 4: [0.6, 0.1]}[slots]
    queues = make_queues(*[{"COST": "runtime"}] * len(lengths))
    seconds = dict(zip(queues, lengths, strict=True))
    starts = []
    with working(*queues, slots=slots):
        for queue in queues:
            sleeper(queue, starts).queue("large", [{"args": [seconds[queue]]}] * 150)
            until(lambda queue=queue: starts.count(queue) >= slots, "a busy worker")
        since = len(starts)
        until(lambda: sum(map(seconds.get, starts[since:])) >= 4 * slots, "some rounds")
    used = [starts[since:].count(queue) * seconds[queue] for queue in queues]
    assert min(used) / max(used) > 0.5


@pytest.mark.extended
@pytest.mark.stores("redis")
def test_a_store_that_hangs_costs_another_only_one_timeout(store, settings, monkeypatch):
    declared = {store.new_name(): config for config in ({}, store.settings(), store.settings())}
    settings.VTRR = {"QUEUES": declared}
    well, *ill = map(get_queue, declared)
    starts, callers = [], []

    def time_out(*args):
        callers.append(threading.current_thread().name)
        raise StoreUnavailable("It timed out.")

    with working(well, *ill):
        sleeper(well, starts).queue("large", [{"args": [0.1]}] * 600)
        until(lambda: starts, "a busy worker")
        with monkeypatch.context() as outage:
            for queue, method in itertools.product(ill, ["exchange", "standings", "idle_queues"]):
                outage.setattr(queue.engine, method, time_out)
            until(lambda: len(callers) >= 4, "some polls")
        for queue in ill:
            sleeper(queue, starts).enqueue(0, partition_key="small")
        until(lambda: set(ill) <= set(starts), "the store's recovery")
    assert sum("executor" in name for name in callers) == 1
    for queue in (well, *ill):
        queue.runnables.clear()
