"""Clients may repeat a command whose answer got lost: no job that lives is stored twice by that."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.contract.jobs import ack_all, drain, job, put, take
from tests.engine_calls import lease_from
from tests.engines.redis.engines import intercept, let_go, once
from tests.races.waiting import WAIT_TIMEOUT
from tests.relay import Link, Relay
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.engine import RedisEngine
from vtrr_django.exceptions import StoreUnavailable

pytestmark = [pytest.mark.extended, pytest.mark.stores("redis"), pytest.mark.service("redis")]

JOBS: dict[str, Callable[[], list[NewJob]]] = {
    "one": lambda: [job("a")],
    "one with a parent": lambda: [job("a", parent_id="p")],
    "some": lambda: [job("a"), job("b", priority=3), job("a", delay=0.0)],
    "some with names": lambda: [job("a", msg_id=f"m{number}") for number in range(5)],
    "a bulk": lambda: [job("ab"[number % 2]) for number in range(200)],
    "a row": lambda: [job("a") for _ in range(32)],
    "a long row": lambda: [job("a") for _ in range(250)],
    "later": lambda: [job("a", delay=60.0)],
    "many": lambda: [job(f"{number % 3}") for number in range(300)],
    "many rows": lambda: [job("a") for _ in range(1100)],
}


@pytest.mark.parametrize("jobs", JOBS)
@pytest.mark.parametrize("leased", [False, True])
def test_a_script_that_is_sent_twice(store, jobs, leased):
    engine = store.engine()

    def twice(name: str, args: tuple[Any, ...], run: Callable[[], Any]) -> Any:
        run()
        if leased:
            lease_from(other, 1, worker_id="w", lease_seconds=60.0)
        return run()

    other = store.engine_named(engine.name)
    intercept(engine, twice)
    ids = engine.enqueue(JOBS[jobs](), {})
    let_go(engine)
    stats = engine.stats()
    assert stats.ready + stats.scheduled + stats.leased == len(ids)
    store.advance(engine.name, 3600)
    engine.reclaim()
    assert sorted(one.id for one in drain(engine, 200)) == sorted(ids)
    assert engine.stats().ready == 0
    assert put(engine, "a") == [one.id for one in drain(engine)]


@pytest.mark.parametrize(("count", "ended"), [(32, 1), (32, 32), (100, 1), (101, 32), (250, 1)])
def test_a_row_that_is_sent_again_when_jobs_of_it_have_ended(store, count, ended):
    engine = store.engine()
    other = store.engine_named(engine.name)

    def again(run: Callable[[], Any]) -> Any:
        run()
        assert all(ack_all(other, take(other, ended)))
        return run()

    once(engine, "bulk_append", again)
    ids = put(engine, *["a"] * count)
    assert engine.stats().ready == count - ended
    assert [one.id for one in drain(engine, 200)] == ids[ended:]
    keys = engine.commands.keys
    assert [engine.commands.call("HLEN", keys[key]) for key in ("task", "meta", "staged")] == [
        0
    ] * 3


@pytest.mark.parametrize("jobs", ["many", "many rows"])
@pytest.mark.parametrize("lost", [False, True])
def test_a_decision_that_is_sent_again_when_others_have_stored_all(store, jobs, lost):
    """And one whose answer is lost for good, after which the enqueuer would withdraw."""
    engine = store.engine()
    other = store.engine_named(engine.name)

    def again(run: Callable[[], Any]) -> Any:
        run()
        other.reclaim()
        assert other.stats().ready > 0
        if lost:
            raise StoreUnavailable("the answer got lost")
        return run()

    once(engine, "bulk_commit", again)
    ids = engine.enqueue(JOBS[jobs](), {})
    assert sorted(one.id for one in drain(engine, 200)) == sorted(ids)


# -- on the wire -------------------------------------------------------------------


def test_a_client_that_repeats_what_got_no_answer(store):
    """As those of django-redis do with redis-py 6, and before with ``retry_on_timeout``."""
    name = store.new_name()
    at = store._client(name)[0].connection_pool.connection_kwargs
    retry = {"retry": Retry(NoBackoff(), 3), "retry_on_error": [redis.ConnectionError]}
    with (
        Relay(at["host"], at["port"]) as relay,
        redis.Redis(host="127.0.0.1", port=relay.port, db=at["db"], **retry) as client,
    ):
        engine = RedisEngine(name, QueueConfig(), client)
        assert engine.depth().ready == 0
        ids = []
        for count in (1, 5, 32, 250, 1100):
            cut = relay.trap("only here", action=Link.cut)
            payload = '{"args": ["only here"], "kwargs": {}}'
            ids += put(engine, *["a"] * count, payload=payload)
            assert cut.wait(WAIT_TIMEOUT)
            ids += [put(engine, f"other{number}")[0] for number in range(3)]
        assert engine.depth().ready == len(ids)
        assert sorted(one.id for one in drain(engine, 100)) == sorted(ids)


class RejectingRelay(Relay):
    """Rejects a command that says "too large" without running it, and closes a little late."""

    def _match(self, link, request):
        if b"too large" in request:
            link.client.sendall(b"-ERR Protocol error: invalid bulk length\r\n")
            link.client.recv(1)
            link.cut()


def test_a_connection_is_not_reused_after_a_protocol_error(store):
    name = store.new_name()
    plain, keys = store._client(name)
    at = plain.connection_pool.connection_kwargs
    with RejectingRelay(at["host"], at["port"]) as relay:
        url = f"redis://127.0.0.1:{relay.port}/{at['db']}"
        engine = RedisEngine(name, QueueConfig(options={"URL": url}))
        with pytest.raises(StoreUnavailable, match="invalid bulk length"):
            put(engine, *["a"] * 32, payload='{"args": ["too large"], "kwargs": {}}')
    assert not plain.exists(keys["staged"])  # The next command removes the reservation.
