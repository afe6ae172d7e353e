"""Repeated health requests and scrapes share the counts of a large queue."""

import json
import time
from unittest import mock

import pytest
from django.test import RequestFactory

from tests.clock import Clock
from tests.contract.jobs import put
from tests.contract.rows_read import work_of
from tests.races.threads import together
from vtrr_django import StoreUnavailable
from vtrr_django.contrib.prometheus import public_metrics
from vtrr_django.health import check_health, health, recent

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(recent, "time", clock := Clock())
    return clock


def get(view):
    return view(RequestFactory().get("/")).content.decode()


def sample(queue, name):
    return float(get(public_metrics).partition(f'\n{name}{{queue="{queue.name}"}} ')[2].split()[0])


@pytest.mark.extended
@pytest.mark.disrupts_store
@pytest.mark.stores("postgres", "redis")
@pytest.mark.parametrize("view", [health, public_metrics])
def test_a_repeated_request_does_not_read_the_tenants(store, queue, view):
    put(queue.engine, *map(str, range(recent.LARGE_JOBS)))
    costs, listings = [], []
    for _ in range(2):
        spy = mock.patch.object(queue.engine, "partitions", wraps=queue.engine.partitions)
        with spy as partitions, work_of(store, queue.engine) as work:
            get(view)
        costs.append(sum(work))
        listings.append(partitions.call_count)
    assert costs[1] < 100 < costs[0]
    if store.name == "redis":  # One of its commands reads many tenants.
        assert listings[1] == 0 < listings[0]
    else:
        assert costs[0] > recent.LARGE_JOBS


def test_only_the_gauges_of_a_large_queue_are_a_few_seconds_old(queue, clock):
    put(queue.engine, *"a" * (recent.LARGE_JOBS - 1))
    assert sample(queue, "vtrr_jobs_ready") == recent.LARGE_JOBS - 1
    put(queue.engine, "a")
    assert sample(queue, "vtrr_jobs_ready") == recent.LARGE_JOBS
    queue.lease(5)
    queue.measure()
    assert (sample(queue, "vtrr_jobs_leased"), sample(queue, "vtrr_leases_total")) == (0, 5)
    assert check_health().queues[0].findings[0].facts["leased"] == 5
    clock.sleep(recent.KEEP_SECONDS)
    assert sample(queue, "vtrr_jobs_leased") == 5


def test_concurrent_requests_count_once(queue, clock):
    put(queue.engine, *"a" * recent.LARGE_JOBS)
    get(health)
    clock.sleep(recent.KEEP_SECONDS)
    depth = queue.engine.depth()
    slowly = mock.Mock(side_effect=lambda: time.sleep(0.1) or depth)
    with mock.patch.object(queue.engine, "depth", slowly):
        together(*[lambda: get(health)] * 4)
    assert slowly.call_count == 1


def test_an_outage_is_not_remembered(queue, clock):
    put(queue.engine, *"a" * recent.LARGE_JOBS)
    before = get(health)
    clock.sleep(recent.KEEP_SECONDS)
    with mock.patch.object(queue.engine, "depth", side_effect=StoreUnavailable("It is down.")):
        assert json.loads(get(health)) == {"status": "critical"}
    assert get(health) == before
