"""A ``RATE`` that spends each job's weight."""

from collections import Counter

import pytest

from tests.contract.jobs import put
from tests.contract.stores import every_store
from tests.errors import invalid
from tests.queues.limits.test_rates import advance_rate
from tests.races.roles import Note
from vtrr_django import ConfigurationError, conf, get_queue
from vtrr_django.domain.leasing.request import LeaseRequest, Wait
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.health.probe import Probe, ProbeSession
from vtrr_django.health.startable import startable_jobs
from vtrr_django.health.status import state_summary

RATE = "1/m burst 10 by weight"


@every_store
def test_a_job_beyond_the_burst_runs_and_the_next_waits_for_its_tokens(make_queue):
    queue = make_queue(RATE=RATE)
    for weight in (4, 30, 1):
        put(queue.engine, "a", weight=weight)
    assert startable_jobs(Probe(queue, ProbeSession()), queue.depth()) == 1
    reply = queue.source.lease(LeaseRequest((), 5, "w", 60))
    assert ([job.weight for job in reply.jobs], reply.wait) == ([4], Wait(0))
    assert [job.weight for job in queue.lease(5)] == [30]
    advance_rate(queue, 24 * 60)
    assert (queue.lease(), queue.depth().rate_limited) == ([], True)
    advance_rate(queue, 60)
    assert len(queue.lease()) == 1


@every_store
def test_no_other_lease_starts_until_the_first_ones_cost_is_known(make_queue, monkeypatch):
    queue, meanwhile = make_queue(RATE=RATE), []
    put(queue.engine, "a", "a", weight=30)
    exchange = queue.engine.exchange

    def slow_exchange(request):
        monkeypatch.setattr(queue.engine, "exchange", exchange)
        meanwhile.append(queue.lease())
        return exchange(request)

    monkeypatch.setattr(queue.engine, "exchange", slow_exchange)
    assert (len(queue.lease()), meanwhile) == (1, [[]])


def test_an_operator_can_see_and_end_the_wait_after_a_huge_job(make_queue):
    queue = make_queue(RATE=RATE)
    put(queue.engine, "a", "b", weight=3000)
    queue.ack(*queue.lease())
    summary = state_summary(Probe(queue, ProbeSession()))
    assert f"can start at {queue.depth().available_at:%Y-%m-%d %H:%M}" in summary
    for resumed, count in ((queue.for_tenant("b"), 0), (queue, 1)):
        resumed.resume()
        advance_rate(queue, 60)
        assert len(queue.lease()) == count


def test_a_job_that_never_starts_returns_its_whole_weight(make_queue):
    queue = make_queue(RATE=RATE)
    put(queue.engine, "a", weight=3000)
    tracker = LeaseTracker(queue.source, "w", NoHooks())
    assert len(tracker.finish_and_lease([], 1)) == tracker.release_all() == 1
    assert len(queue.lease()) == 1


@pytest.mark.parametrize("count", [1, 2], ids=["one queue", "two queues"])
def test_tenants_divide_the_tokens_by_their_shares_despite_the_global_cost(store, settings, count):
    own = store.settings(RATE="api", SHARES={"small": 2})
    names = [store.new_name() for _ in range(count)]
    settings.VTRR = {"COST": "runtime", "RATES": {"api": RATE}, "QUEUES": dict.fromkeys(names, own)}
    queues, spent = [get_queue(names[0]), get_queue(names[-1])], Counter()
    for queue, key, weight in zip(queues, ("large", "small"), (15, 5), strict=True):
        queue.put_all([{"task": "call", "weight": weight, "partition_key": key}] * 40)
    for _ in range(34):
        for queue in queues:
            spent.update({job.partition_key: job.weight for job in queue.lease()})
        advance_rate(queue, 5 * 60)
    assert dict(spent) == pytest.approx({"large": 60, "small": 120}, abs=15)


@pytest.mark.parametrize(
    ("given", "problem"),
    [
        ({"PARTITION_RATE": RATE}, 'PARTITION_RATE.*cannot be "by weight"'),
        ({"PARTITION_RATE": {"a": RATE}}, 'PARTITION_RATE.*cannot be "by weight"'),
        ({"RATE": RATE, "COST": "runtime"}, "COST.*Must be 'weight'"),
        ({"RATE": "60000 tokens/m"}, '"60000/m by weight"'),
    ],
)
def test_invalid_settings(given, problem):
    with pytest.raises(ConfigurationError, match=problem):
        conf.parse({"QUEUES": {"q": given}})


@pytest.mark.stores("sqlite")
def test_a_plan_or_an_operator_cannot_give_a_tenant_such_a_rate(make_queue):
    queue = make_queue(PARTITION_RATE=lambda key: RATE)
    with invalid("PARTITION_RATE['a']"):
        queue.publish(Note(), partition_key="a")
    with invalid("rate"):
        queue.set_partition("a", rate=RATE)
