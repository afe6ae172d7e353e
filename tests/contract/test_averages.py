"""Measured cost: what is remembered of a tenant, and for how long."""

from __future__ import annotations

from tests.contract.jobs import end, put, take
from vtrr_django.domain.job import Renewal
from vtrr_django.domain.leasing.fairness import INITIAL_ESTIMATE
from vtrr_django.engines.base import Engine


def run(engine: Engine, key: str, seconds: float) -> None:
    """Run the next job, which is that partition's."""
    [leased] = take(engine)
    assert leased.partition_key == key
    assert end(engine, leased, runtime=seconds)


def charged(engine: Engine, key: str) -> float:
    """Lease the next job, which is that partition's; return the seconds charged for it."""
    [before] = engine.partitions(partition_key=key)
    [leased] = take(engine)
    assert leased.partition_key == key
    [after] = engine.partitions(partition_key=key)
    assert end(engine, leased, runtime=after.virtual_time - before.virtual_time)
    return after.virtual_time - before.virtual_time


def test_averages_are_forgotten_with_their_tenant_and_not_before(store):
    engine = store.engine(cost="runtime")
    put(engine, "a", "a", *["b"] * 9)
    run(engine, "a", 10.0)
    engine.prune()  # "a" is ahead and has a job: it is remembered
    run(engine, "b", 30.0)
    assert charged(engine, "a") == 10.0 / 2
    run(engine, "b", 30.0)
    run(engine, "b", 30.0)  # the queue's virtual time is past what "a" had
    engine.prune()
    assert store.remembered(engine.name) == {"b"}
    assert charged(engine, "b") == 30.0 / 2
    put(engine, "a")
    assert charged(engine, "a") == INITIAL_ESTIMATE / 2


def test_run_time_is_charged_at_renewal_and_at_the_end_in_proportion_to_the_share(store):
    engine = store.engine(cost="runtime")
    engine.set_partition("a", share=4.0)
    put(engine, "a", "a")
    start = engine.partitions()[0].virtual_time
    [leased] = take(engine)

    for seconds in (8.0, 20.0):
        renewal = Renewal(job_id=leased.id, token=leased.token, runtime=seconds)
        assert engine.renew([renewal], lease_seconds=60) == [True]
        assert engine.partitions()[0].virtual_time == start + seconds / 4
    assert end(engine, leased, runtime=28.0)
    assert engine.partitions()[0].virtual_time == start + 28 / 4
