"""Finding and ending the leases of a process that died."""

import pytest

from tests.contract.jobs import drain, end, exchange, put, take
from vtrr_django.domain.job import LEASE_TIMEOUT, Expiry
from vtrr_django.domain.leasing.request import LeaseRequest, new_prefix


def take_with(prefix, engine, n=1):
    return exchange(engine, n, token_prefix=prefix).jobs


def expiry(leased, **fields):
    return Expiry(job_id=leased.id, token=leased.token, **fields)


def test_leases_are_found_by_their_token_prefix(store):
    engine, other = store.engine(), store.engine()
    put(engine, *"aabbcc")
    put(other, "a")
    prefix = new_prefix()
    finished, *ours = take_with(prefix, engine, 3)
    take_with(new_prefix(), engine)
    take(engine)
    take_with(prefix, other)
    assert end(engine, finished)
    store.advance(engine.name, 60)
    assert engine.leases_with_prefix(prefix) == {one.token: one.id for one in ours}
    for unused in ("", "%", "*", "_"):
        assert engine.leases_with_prefix(unused) == {}
    engine.reclaim()
    assert engine.leases_with_prefix(prefix) == {}


def test_a_token_has_room_for_any_row_number():
    token = LeaseRequest(token_prefix=new_prefix() + new_prefix()).new_token()
    assert len(f"{token}-{2**63 - 1}") <= 64


def test_a_job_without_a_reason_keeps_its_position_and_never_fails(store):
    engine = store.engine(max_timeouts=1, partition_limit=1)
    first, second = put(engine, "a", "a")
    for count in (1, 2):
        [leased] = take(engine, 2)
        [reclaimed] = engine.expire([expiry(leased)])
        assert (reclaimed.job_id, reclaimed.timeouts, reclaimed.dead) == (first, count, False)
        assert not end(engine, leased)
    again, last = drain(engine)
    assert (again.id, again.timeouts, last.id) == (first, 2, second)
    assert again.enqueued_at == leased.enqueued_at
    assert [attempt.worker_id for attempt in again.earlier_attempts] == ["w", "w"]


def test_a_job_with_a_reason_goes_last_and_fails_at_max_timeouts(store):
    engine = store.engine(max_timeouts=2)
    reported = []
    engine.on_reclaimed = reported.extend
    bad, good, waiting = put(engine, "a", "a", "a")
    blame = {bad: {"reason": "It crashed: é.", "traceback": "line 1\nline 2"}}
    returned = []
    for order in ([bad, good], [good, waiting, bad]):
        leased = take(engine, len(order))
        assert [one.id for one in leased] == order
        returned += engine.expire([expiry(one, **blame.get(one.id, {})) for one in leased])
    assert reported == returned
    assert [(one.job_id, one.timeouts) for one in returned if one.dead] == [(bad, 2)]
    assert engine.find(bad).error_class == LEASE_TIMEOUT
    [row] = store.history(engine.name)["failed"]
    assert (row["id"], row["timeouts"], row["error_class"]) == (bad, 2, LEASE_TIMEOUT)
    assert {"reason": row["reason"], "traceback": row["traceback"]} == blame[bad]
    assert [one.id for one in drain(engine)] == [good, waiting]


def test_outdated_and_repeated_tokens_are_skipped(store):
    engine = store.engine()
    put(engine, "a", "b")
    old, finished = take(engine, 2)
    assert end(engine, finished)
    assert len(engine.expire([expiry(old), expiry(old), expiry(finished)])) == 1
    [new] = take(engine)
    assert engine.expire([expiry(old, reason="r")]) == engine.expire([]) == []
    [reclaimed] = engine.expire([expiry(old), expiry(new)])
    assert reclaimed.timeouts == 2


@pytest.mark.slow
def test_many_leases_return_to_the_front_of_a_long_backlog(store):
    engine = store.engine()
    ids = put(engine, *["a"] * 3000)
    prefix = new_prefix()
    take_with(prefix, engine, 1200)
    found = engine.leases_with_prefix(prefix)
    expiries = [Expiry(job_id=job_id, token=token) for token, job_id in found.items()]
    assert len(engine.expire(expiries)) == 1200
    assert [one.id for one in drain(engine, 500)] == ids
