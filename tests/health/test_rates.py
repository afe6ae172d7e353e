"""Jobs that wait for a rate or throttle are not a sign of missing workers."""

import pytest

from tests.contract.jobs import put
from tests.health.conftest import findings, status
from tests.health.test_workers import watched
from vtrr_django import StoreUnavailable, get_queue
from vtrr_django.health.probe import Probe, ProbeSession, overviews
from vtrr_django.health.status import queue_state
from vtrr_django.queues.all_tenants import or_all

pytestmark = pytest.mark.stores("sqlite")  # advance() does not age the ready jobs in Redis.

HOURS = 7200


def state(queue):
    [overview] = overviews([queue])
    assert queue_state(overview) == queue_state(Probe(queue, ProbeSession()))
    return queue_state(overview)


def problems(queue):
    return {name: one.status for name, one in findings(queue).items() if one.status != "ok"}


def add_old_backlog(store, queue):
    put(queue.engine, *["acme"] * 5)
    store.advance(queue.name, HOURS)


@pytest.mark.parametrize("setting", ["RATE", "PARTITION_RATE"])
def test_a_backlog_behind_a_rate_only_counts_as_ready_jobs(store, make_queue, setting):
    queue = make_queue(**{setting: "1/m"}, HEALTH_MAX_WAIT=600, HEALTH_MAX_READY=3)
    add_old_backlog(store, queue)
    assert state(queue) == "no_workers"
    [job] = queue.lease(5, "gone")
    queue.recorder.take()  # This worker is never seen.
    queue.ack(job)
    assert (state(queue), problems(queue)) == ("rate_limited", {"backlog": "critical"})
    watched(queue)
    assert (state(queue), problems(queue)) == ("rate_limited", {"backlog": "critical"})


@pytest.mark.extended
@pytest.mark.usefixtures("memory_broker")
@pytest.mark.parametrize(
    ("config", "key", "expected"),
    [
        ({}, "acme", {"workers": "warning"}),
        ({"CELERY_QUEUE": "health"}, None, {}),
        ({"HEALTH_MAX_WAIT": 30}, "acme", {}),
    ],
)
def test_waits_start_when_a_throttle_ends(store, make_queue, config, key, expected):
    queue = make_queue(**config)
    put(queue.engine, "acme")
    queue.throttle(HOURS, or_all(key))
    store.advance(queue.name, HOURS - 10)
    assert problems(queue) == {}
    store.advance(queue.name, 20)
    assert problems(queue) == expected
    store.advance(queue.name, 60)
    assert (state(queue), status(queue, "workers")) == ("no_workers", "critical")


@pytest.mark.parametrize("key", [None, "acme"])
def test_ending_a_throttle_restarts_the_grace_period(store, queue, key):
    put(queue.engine, "acme")
    queue.throttle(2 * HOURS, or_all(key))
    store.advance(queue.name, HOURS)
    watched(queue)
    queue.resume(or_all(key))
    assert status(queue, "workers") == "ok"


def test_a_shared_rate_does_not_hide_a_queue_without_workers(store, settings):
    names = store.new_name(), store.new_name()
    queues = dict.fromkeys(names, store.settings(RATE="api"))
    settings.VTRR = {"RATES": {"api": "1/m"}, "QUEUES": queues}
    served, abandoned = map(get_queue, names)
    put(served.engine, "acme")
    add_old_backlog(store, abandoned)
    assert served.lease()
    assert (state(abandoned), status(abandoned, "workers")) == ("no_workers", "critical")
    watched(abandoned)
    assert (state(abandoned), status(abandoned, "workers")) == ("rate_limited", "ok")


def test_an_unreadable_rate_does_not_hide_the_jobs(make_queue, monkeypatch):
    def fail(stats):
        raise StoreUnavailable("timed out")

    queue = make_queue(RATE="1/m")
    put(queue.engine, "acme")
    monkeypatch.setattr(queue.limits.limiter, "add_status", fail)
    [overview] = overviews([queue])
    assert (overview.stats.ready, overview.history_error) == (1, "timed out")
    assert problems(queue) == {"database": "critical"}


@pytest.mark.stores("sqlite", "redis", "postgres")
@pytest.mark.parametrize(("weight", "warns"), [(1_000_000, True), (55_000, False)])
def test_a_rate_that_is_overdrawn_by_more_than_its_period(make_queue, weight, warns):
    queue = make_queue(RATE="60000/m by weight")
    put(queue.engine, "large", weight=weight)
    assert queue.ack(*queue.lease())
    watched(queue)
    assert problems(queue) == {}
    queue.pause("paused")
    put(queue.engine, "paused")
    assert problems(queue) == {}
    put(queue.engine, "acme")
    assert problems(queue) == ({"rate": "warning"} if warns else {})
    queue.resume()
    assert problems(queue) == {}
