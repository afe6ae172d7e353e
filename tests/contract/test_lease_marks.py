"""Leases that expire through no fault of their jobs."""

import time

from tests.contract.jobs import exchange, put, take
from vtrr_django.domain.job import Expiry, Renewal


def test_a_stopping_workers_job_keeps_its_position_and_counts_no_timeout(store):
    engine = store.engine(max_timeouts=1)
    first, _ = put(engine, "a", "a")
    [old] = take(engine)
    before = engine.job(first)
    engine.mark_stopping({old.token: first})
    assert (engine.reclaim(), engine.job(first)) == ([], before)
    engine.renew([Renewal(job_id=first, token=old.token)], lease_seconds=60)
    store.advance(engine.name, 3600)
    [new] = take(engine)
    assert (new.id, new.timeouts, len(new.earlier_attempts)) == (first, 0, 1)

    engine.mark_stopping({old.token: first})
    store.advance(engine.name, 3600)
    [failed] = engine.reclaim()
    assert (failed.dead, failed.worker_id, failed.weight) == (True, "w", 1)
    assert failed.reason == engine.find(first).reason
    if store.name == "redis":
        assert not engine.commands.call("EXISTS", engine.commands.keys["lease_marks"])


def test_a_known_crash_and_a_removed_mark_still_count(store):
    engine = store.engine(max_timeouts=1)
    put(engine, "a", "a")
    crashed, unmarked = leased = take(engine, 2)
    engine.mark_stopping({one.token: one.id for one in leased})
    engine.mark_stopping({unmarked.token: unmarked.id}, False)
    ended = engine.expire([Expiry(job_id=crashed.id, token=crashed.token, reason="SIGSEGV")])
    store.advance(engine.name, 3600)
    assert [one.dead for one in ended + engine.reclaim()] == [True, True]


def test_a_lease_gets_one_grace_period_for_each_renewal(store):
    engine = store.engine()
    put(engine, *"aaaa")
    [dead] = take(engine, 1, "dead")
    healthy, renewed, silent = take(engine, 3)
    store.lapse(engine.name, "dead")
    store.advance(engine.name, 100)
    engine.renew([Renewal(job_id=healthy.id, token=healthy.token)], lease_seconds=1000)
    engine.grant_grace(25, 300)
    assert [one.job_id for one in engine.reclaim()] == [dead.id]
    assert engine.renew([Renewal(job_id=renewed.id, token=renewed.token)], lease_seconds=1)[0]
    engine.grant_grace(200, 300)
    for ended in (silent, renewed):
        store.advance(engine.name, 120)
        assert [one.job_id for one in engine.reclaim()] == [ended.id]


def test_a_late_call_promotes_and_leases_but_does_not_reclaim(store):
    engine = store.engine()
    put(engine, "a")
    take(engine)
    due = put(engine, "a", delay=60)
    store.advance(engine.name, 3600)
    passed = time.monotonic() - 1
    assert [one.id for one in exchange(engine, 2, reclaim_deadline=passed).jobs] == due
    assert engine.reclaim(deadline=passed) == []
    assert len(engine.reclaim()) == 1
