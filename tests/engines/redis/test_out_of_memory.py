"""Redis at its ``maxmemory``: what comes in is refused whole, and everything else goes on."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.contract.jobs import end, job, kill, put, take
from tests.engine_calls import finish_and_lease, prune_engine
from tests.engines.redis.engines import before, content, engine_on, intercept
from tests.own_redis import OwnRedis
from vtrr_django.domain.job import NewJob, OutcomeKind, Renewal
from vtrr_django.engines.redis.engine import RedisEngine
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.health import check_health

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]


@pytest.fixture
def server(disposable_redis):
    return disposable_redis


def fill(server: OwnRedis) -> None:
    """Let the server have used up its memory."""
    server.client().config_set("maxmemory", "1mb")


def names(count: int) -> list[NewJob]:
    return [
        job("a", msg_id=f"m{n}", parent_id="p", delay=n % 2 * 60.0 or None) for n in range(count)
    ]


def without_places(engine: RedisEngine, found: dict[str, Any]) -> dict[str, Any]:
    """Leave out the last place in line that was given out: it may go to nobody."""
    state = {k: v for k, v in found[engine.commands.keys["state"]].items() if k != b"sequence"}
    return found | {engine.commands.keys["state"]: state}


INCOMING: dict[str, Callable[[], list[NewJob]]] = {
    "one": lambda: [job("new")],
    "one due later": lambda: [job("new", delay=60.0)],
    "one with names": lambda: [job("a", id="mine", given_id=True, msg_id="m")],
    "ten": lambda: [job(f"{n % 3}") for n in range(10)],
    "ten with names": lambda: names(10),
    "a bulk for the backlog": lambda: [job("a") for _ in range(500)],
    "many": lambda: [job(f"{n % 3}") for n in range(2100)],
    "many of one partition": lambda: [job("a") for _ in range(2100)],
    "many with names": lambda: names(300),
}


@pytest.mark.parametrize("incoming", INCOMING)
def test_what_comes_in_is_refused_and_nothing_of_it_is_stored(server, incoming):
    engine = engine_on(server)
    put(engine, *["a"] * 200, "b")
    take(engine, 2)
    original = content(server.client())
    jobs = INCOMING[incoming]()
    fill(server)
    with pytest.raises(StoreUnavailable) as caught:
        engine.enqueue(jobs, {"a": 2.0})
    message = str(caught.value)
    assert "maxmemory" in message
    assert engine.name in message
    assert without_places(engine, content(server.client())) == without_places(engine, original)
    server.client().config_set("maxmemory", "0")
    assert len(engine.enqueue(jobs, {})) == len(jobs)


@pytest.mark.parametrize("incoming", ["many", "many of one partition"])
@pytest.mark.parametrize("stage", [0, 2])
def test_memory_that_runs_out_in_the_middle_of_a_large_enqueue(server, stage, incoming):
    engine = engine_on(server)
    put(engine, "a")
    original = content(server.client())

    def filling(name: str, args: tuple[Any, ...], run: Callable[[], Any]) -> Any:
        if name == "bulk_stage" and args[1] == stage:
            fill(server)
        return run()

    intercept(engine, filling)
    with pytest.raises(StoreUnavailable, match="maxmemory"):
        engine.enqueue(INCOMING[incoming](), {})
    assert without_places(engine, content(server.client())) == without_places(engine, original)


@pytest.mark.parametrize("incoming", ["many", "many of one partition"])
def test_memory_that_runs_out_behind_the_decision(server, incoming):
    """What is committed takes hardly more in its place than it takes aside, and is stored."""
    engine = engine_on(server)
    before(engine, "bulk_store", lambda: fill(server))
    jobs = INCOMING[incoming]()
    assert engine.enqueue(jobs, {}) == [one.id for one in jobs]
    assert engine.stats().ready == len(jobs)


KINDS = [kind for kind in OutcomeKind if kind is not OutcomeKind.ACK]


@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_everything_else_goes_on(server, cost):
    engine = engine_on(server, cost=cost, max_timeouts=2)
    put(engine, *["a"] * 400, *"bcdefg")
    put(engine, *["later"] * 30, delay=0.0001)
    engine.enqueue([job("a", msg_id="m", id="x", given_id=True)], {})
    held = take(engine, 20)
    fill(server)
    with pytest.raises(StoreUnavailable):
        put(engine, "a")

    for one, kind in zip(held, [*KINDS, *KINDS], strict=False):
        assert end(engine, one, kind, delay=0.0, reason="r" * 5000, traceback="t" * 20_000)
    for one in held[8:14]:
        assert end(engine, one)
    held = held[14:]
    assert engine.renew(
        [Renewal(job_id=one.id, token=one.token, runtime=2.0) for one in held], lease_seconds=0.0
    ) == [True] * len(held)
    assert len(engine.reclaim()) == len(held)
    done, more = finish_and_lease(engine, [], 300, worker_id="w", lease_seconds=0.0)
    assert (done, len(more)) == ([], 300)
    dead = [one for one in engine.reclaim() if one.dead]
    assert len(dead) < 300
    engine.pause()
    assert take(engine) == []
    engine.resume()
    engine.set_partition("b", share=2.0, limit=3)
    engine.pause("b")
    engine.pause("never seen")
    engine.resume("b")
    first = take(engine, 1)
    assert finish_and_lease(engine, [], 0, worker_id="w", lease_seconds=1.0) == ([], [])
    assert end(engine, first[0], OutcomeKind.RETRY, delay=60.0)
    assert engine.cancel([first[0].id]) == [first[0].id]
    ready = engine.stats().ready
    assert engine.purge("a") + engine.purge() == ready
    assert engine.stats().ready == engine.stats().scheduled == 0
    assert engine.archive() == 0
    assert engine.stats().failed >= 2
    prune_engine(engine)


def test_a_dead_letter_that_does_not_fit_in_stays_one(server):
    engine = engine_on(server)
    [job_id] = kill(engine, "a")
    engine.archive()
    fill(server)
    with pytest.raises(StoreUnavailable, match="maxmemory"):
        engine.requeue([job_id])
    assert engine.stats().failed == 1
    server.client().config_set("maxmemory", "0")
    assert engine.requeue([job_id]) == [job_id]
    assert engine.stats().failed == 0


def test_health_reports_it(server, settings):
    settings.VTRR = {"QUEUES": {"default": {"ENGINE": "redis", "URL": server.url()}}}
    client = server.client()
    client.setrange("ballast", 20_000_000, "x")
    used = client.info("memory")["used_memory"]
    for factor, status in [(2, "ok"), (1.05, "warning"), (0.9, "critical")]:
        client.config_set("maxmemory", int(used * factor))
        store = check_health().queues[0].findings[0]
        assert (store.id, store.status) == ("store", status)
        assert ("maxmemory" in store.sentence) == (status != "ok")
    assert set(client.keys()) - {b"vtrr:default:owner"} == {b"ballast"}
