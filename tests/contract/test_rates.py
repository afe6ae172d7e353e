"""Tenants' rates, throttles and plans in every engine. The oracle checks the order of jobs."""

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext

from tests.contract.jobs import drain, end, exchange, outcome, put, take
from tests.contract.stores import SQL_STORES, every_store, one_sql_store
from tests.engine_calls import prune_engine
from vtrr_django.domain.job import Due, OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import check_rate, stored_rate

pytestmark = one_sql_store


def rate(text):
    return check_rate(text, "rate")


def keys(jobs):
    return sorted(job.partition_key for job in jobs)


def with_plans(store, plans, **config):
    """Return an engine that is given these plans when it asks, and the keys it has asked for."""
    engine, asked = store.engine(**config), []

    def declare(unknown):
        asked.extend(unknown)
        engine.declare({key: plans[key] for key in unknown})

    engine.on_unknown_plans = declare
    return engine, asked


@every_store
def test_a_tenant_gets_its_burst_and_then_its_rate(store):
    engine = store.engine()
    engine.set_rate("slow", rate("2/m burst 3"))
    put(engine, *["slow"] * 20, "other", "other")
    assert keys(drain(engine, 2)) == ["other"] * 2 + ["slow"] * 3
    wait = exchange(engine).wait
    assert (wait.seconds, wait.whole_queue) == (pytest.approx(25, abs=5), False)
    store.advance(engine.name, 30)
    [job] = take(engine, 5)
    assert (job.delivery_count, job.timeouts) == (0, 0)
    store.advance(engine.name, 3600)
    assert len(take(engine, 20)) == 3


def test_the_lease_that_takes_the_last_token_reports_the_wait(store):
    engine = store.engine(partition_rate=rate("1/30s"))
    put(engine, "a", "a")
    reply = exchange(engine)
    assert len(reply.jobs) == 1
    assert reply.wait.seconds == pytest.approx(30)


@pytest.mark.parametrize("kind", [OutcomeKind.RETRY, OutcomeKind.SNOOZE, OutcomeKind.RELEASE])
def test_a_job_that_comes_back_needs_another_token(store, kind):
    engine = store.engine(partition_rate=rate("1/m"))
    put(engine, "a")
    assert end(engine, take(engine)[0], kind)
    assert take(engine) == []
    store.advance(engine.name, 60)
    assert len(take(engine)) == 1


@every_store
@pytest.mark.parametrize("together", [False, True])
def test_an_unstarted_job_returns_its_token_except_for_the_time_it_was_held(store, together):
    engine = store.engine(partition_rate=rate("1/40s burst 3"))
    put(engine, *["a"] * 10)
    _, *prefetched = take(engine, 3)
    store.advance(engine.name, 25)
    if together:
        assert all(
            engine.finish([outcome(OutcomeKind.RELEASE, j, runtime=0.0) for j in prefetched])
        )
    else:
        assert all(end(engine, job, OutcomeKind.RELEASE, runtime=0.0) for job in prefetched)
    store.advance(engine.name, 1)
    assert len(take(engine, 3)) == 1 + together  # 26 s have passed, and 30 or 55 s were refunded.


@every_store
@pytest.mark.parametrize("config", [{"cost": "runtime"}, {"reserve": 1}])
def test_one_request_refunds_a_token_and_counts_the_same_tenants_slots(store, config):
    engine = store.engine(partition_rate=rate("1/h burst 3"), **config)
    put(engine, *["a"] * 5)
    _, unstarted = take(engine, 2)
    release = outcome(OutcomeKind.RELEASE, unstarted, runtime=0.0)
    reply = engine.exchange(LeaseRequest([release], 1, "w", 60, capacity=4))
    assert (reply.accepted, [job.id for job in reply.jobs]) == ([True], [unstarted.id])


def test_a_new_rate_applies_to_a_tenant_that_is_waiting(store):
    engine = store.engine(partition_rate=rate("1/d"))
    put(engine, *["a"] * 10)
    assert len(drain(engine)) == 1
    store.advance(engine.name, 40)
    engine.set_rate("a", rate("3/m burst 5"))
    assert len(drain(engine)) == 2
    engine.set_rate("a", None)
    store.advance(engine.name, 3600)
    assert take(engine) == []


def test_changed_settings_apply_to_waiting_jobs_within_a_minute(store):
    unlimited = store.engine()
    put(unlimited, *["a"] * 5)
    limited = store.engine_named(unlimited.name, partition_rate=rate("1/d"))
    assert len(drain(limited, 5)) == 1
    store.advance(limited.name, 60)
    assert len(take(unlimited, 5)) == 4


def test_a_process_with_older_settings_cannot_unblock_a_tenant(store):
    engine = store.engine(partition_rate=rate("1/h"))
    put(engine, "a", "a")
    assert len(drain(engine)) == 1
    older = store.engine_named(engine.name)
    older.resume("a")
    put(older, "b")
    assert keys(take(engine)) == ["b"]
    assert take(engine) == []


@every_store
@pytest.mark.parametrize("key", [None, "a"])
def test_a_throttle_is_only_shortened_by_resuming(store, key):
    engine = store.engine()
    put(engine, "a", "a")
    engine.throttle(key, 50)
    engine.throttle(key, 1)
    store.advance(engine.name, 10)
    reply = exchange(engine)
    jobs, wait = reply.jobs, reply.wait
    assert (jobs, wait.seconds, wait.whole_queue) == ([], pytest.approx(35, abs=5), key is None)
    [stats] = [engine.depth()] if key is None else engine.partitions()
    assert stats.throttled_until == stats.available_at is not None
    store.advance(engine.name, 40)
    assert len(take(engine)) == 1
    engine.throttle(key, 3600)
    engine.resume(key)
    assert len(take(engine)) == 1


@every_store
def test_pruning_does_not_refill_a_bucket_or_forget_a_limit(store):
    engine = store.engine(partition_rate=rate("1/h"))
    put(engine, "spent")
    drain(engine)
    engine.set_rate("own", rate("5/s"))
    engine.throttle("throttled", 1800)
    prune_engine(engine)
    assert store.remembered(engine.name) == {"spent", "own", "throttled"}
    assert [one.partition_key for one in engine.partitions()] == ["own", "throttled"]
    store.advance(engine.name, 3600)
    prune_engine(engine)
    assert store.remembered(engine.name) == {"own"}


@every_store
def test_jobs_that_are_older_than_the_setting_wait_for_their_plan(store):
    plans = {"free": Plan(rate("1/h"), None), "pro": Plan(None, 2), "vip": Plan()}
    engine, asked = with_plans(store, plans, partition_rate={}, partition_limit={})
    put(store.engine_named(engine.name), *["free", "pro", "vip"] * 3)
    assert keys(take(engine, 10)) == ["free", "pro", "pro", "vip", "vip", "vip"]
    assert take(engine) == []
    assert sorted(asked) == sorted(plans)
    assert engine.due(engine.depth()) == Due(held=True, rate_limited=True)
    engine.declare({"free": Plan(), "pro": Plan(None, 3)})
    assert keys(take(engine, 10)) == ["free", "free", "pro"]


def test_a_stored_plan_is_ignored_once_the_setting_is_removed(store):
    engine, _ = with_plans(store, {}, partition_rate={}, partition_limit={})
    engine.declare({"a": Plan(rate("1/h"), 1)})
    plain = store.engine_named(engine.name)
    put(plain, "a", "a", "a")
    assert [(one.rate, one.limit) for one in plain.partitions()] == [(None, None)]
    assert len(take(plain, 5)) == 3


@every_store
def test_statistics_show_a_rate_only_while_it_holds_jobs_back(store):
    engine = store.engine(partition_rate=rate("1 per minute"))
    put(engine, "a", "a")
    drain(engine)
    [tenant] = engine.partitions()
    assert (tenant.rate, tenant.rate_limited, tenant.candidate) == ("1/m", True, False)
    assert (tenant.available_at - engine.depth().now).total_seconds() == pytest.approx(55, abs=5)
    store.advance(engine.name, 61)  # No worker has come for the token.
    [tenant] = engine.partitions()
    assert (tenant.rate_limited, tenant.candidate) == (False, True)
    assert engine.due(engine.depth()) == Due()
    engine.throttle(None, 30)
    assert engine.depth().rate_limited


@every_store
def test_the_waiting_share_counts_tenants_that_can_run(store):
    engine = store.engine()
    put(engine, "a", "b", "paused")
    engine.set_partition("b", share=2.5)
    engine.set_partition("idle", share=10)
    engine.pause("paused")
    assert engine.waiting_share() == 3.5


@pytest.mark.stores(*SQL_STORES)
def test_blocked_tenants_add_no_statements_to_an_empty_poll(store):
    engine = store.engine(partition_rate=rate("1/h"))
    put(engine, *map(str, range(150)), *map(str, range(150)))
    assert len(take(engine, 300)) == 150
    with CaptureQueriesContext(connections[store.alias]) as queries:
        assert take(engine) == []
    assert len(queries) <= 5, [query["sql"] for query in queries]
    store.advance(engine.name, 3600)
    assert len(drain(engine, 50)) >= 150


@every_store
def test_an_ambiguous_rate_of_an_earlier_release_keeps_its_meaning(store):
    engine = store.engine()
    engine.set_rate("a", stored_rate("10.000/d"))
    for key in "aabb":
        put(engine, key)
    assert keys(take(engine, 4)) == ["a", "b", "b"]
