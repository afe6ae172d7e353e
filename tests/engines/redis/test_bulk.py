"""Enqueues that do not fit into one script: all or nothing, whoever dies on the way."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.contract.jobs import drain, ids_of, job, take
from tests.engine_calls import prune_engine
from tests.engines.redis.engines import Dies, content, intercept, let_go, once
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.engines.redis import codec
from vtrr_django.engines.redis.engine import RedisEngine
from vtrr_django.exceptions import DuplicateJobError, StoreUnavailable
from vtrr_django.models import JobKey

pytestmark = [pytest.mark.stores("redis"), pytest.mark.service("redis")]

COUNT = 250


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    """Make batches smaller, so that COUNT jobs need at least three."""
    monkeypatch.setattr(codec, "PACKED_CHUNK_JOBS", 100)
    monkeypatch.setattr(codec, "CHUNK_JOBS", 50)


def many(**fields: Any) -> list[NewJob]:
    keys = ("a", "b", "a", "c")
    ids = new_job_ids(COUNT)
    return [job(keys[number % 4], id=one, **fields) for number, one in enumerate(ids)]


KINDS: dict[str, Callable[[], list[NewJob]]] = {
    "mixed": many,
    "row": lambda: [job("a") for _ in range(COUNT)],
    "msg_id": lambda: named("msg_id"),
    "id": lambda: named("id"),
}


def named(kind: str, jobs: list[NewJob] | None = None) -> list[NewJob]:
    """Return jobs each with a name of the caller's."""
    rows = range(COUNT)
    if kind == "msg_id":
        return [job("a", msg_id=f"m{number}") for number in rows]
    return [job("a", id=f"job{number}", given_id=True) for number in rows]


def interrupt(
    engine: RedisEngine, script: str, number: int, error: BaseException, *, after: bool = False
) -> None:
    """Have a script (of that batch) raise the first time it is run, before or after it acts."""

    def hook(name: str, args: tuple[Any, ...], run: Callable[[], Any]) -> Any:
        if name == script and (name == "bulk_commit" or args[1] == number):
            let_go(engine)
            if after:
                run()
            raise error
        return run()

    intercept(engine, hook)


def staged(engine: RedisEngine) -> dict[bytes, bytes]:
    client: Any = engine.commands.client
    found: dict[bytes, bytes] = client.hgetall(engine.commands.keys["staged"])
    return found


def an_hour_passes(engine: RedisEngine) -> None:
    for field, value in staged(engine).items():
        if value.startswith(b"staged "):
            earlier = f"staged {int(value[7:]) - 3_602_000_000}"
            engine.commands.client.hset(engine.commands.keys["staged"], field.decode(), earlier)


def by_partition(jobs: Any) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for one in jobs:
        found.setdefault(one.partition_key, []).append(one.id)
    return found


# -- dying -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("script", "number", "after"),
    [
        ("bulk_stage", 0, False),
        ("bulk_stage", 0, True),
        ("bulk_stage", 2, True),
        ("bulk_commit", 0, False),
    ],
)
@pytest.mark.parametrize("kind", ["mixed", "row"])
def test_who_dies_before_the_decision_has_enqueued_nothing(store, script, number, after, kind):
    engine = store.engine()
    interrupt(engine, script, number, Dies(), after=after)
    with pytest.raises(Dies):
        engine.enqueue(KINDS[kind](), {})
    assert engine.reclaim() == []
    assert take(engine) == []
    assert engine.stats().ready == 0
    assert bool(staged(engine)) == (after or script == "bulk_commit")
    an_hour_passes(engine)
    engine.reclaim()
    assert content_of(engine).keys() <= {engine.commands.keys[key] for key in ("state", "owner")}


@pytest.mark.extended
@pytest.mark.parametrize(
    ("script", "number", "after"),
    [("bulk_commit", 0, True), ("bulk_store", 1, True), ("bulk_store", 2, False)],
)
@pytest.mark.parametrize("kind", KINDS)
def test_who_dies_after_the_decision_has_enqueued_all(store, script, number, after, kind):
    engine = store.engine()
    jobs = KINDS[kind]()
    interrupt(engine, script, number, Dies(), after=after)
    with pytest.raises(Dies):
        engine.enqueue(jobs, {"a": 2.0})
    an_hour_passes(engine)
    other = store.engine_named(engine.name)
    other.reclaim()
    assert staged(engine) == {}
    assert other.stats().ready == COUNT
    assert {one.partition_key: one.share for one in other.partitions()}["a"] == 2.0
    assert by_partition(drain(other, 500)) == by_partition(jobs)


# -- answers that get lost ---------------------------------------------------------


def test_a_decision_whose_answer_got_lost_counts_whole(store):
    """What is committed must not be withdrawn: others may be storing it already."""
    engine = store.engine()
    jobs = many()
    interrupt(engine, "bulk_commit", 0, StoreUnavailable("the answer got lost"), after=True)
    assert engine.enqueue(jobs, {}) == ids_of(jobs)
    assert staged(engine) == {}
    assert by_partition(drain(engine, 500)) == by_partition(jobs)


def test_a_decision_that_was_not_made_leaves_nothing(store):
    engine = store.engine()
    interrupt(engine, "bulk_commit", 0, StoreUnavailable("it never arrived"))
    with pytest.raises(StoreUnavailable, match="never arrived"):
        engine.enqueue(many(), {})
    assert staged(engine) == {}


@pytest.mark.parametrize("kind", ["mixed", "row"])
def test_a_batch_that_arrives_after_all_was_withdrawn_is_not_kept(store, kind):
    engine = store.engine()
    late: list[Callable[[], Any]] = []

    def frozen(name: str, args: tuple[Any, ...], run: Callable[[], Any]) -> Any:
        if name == "bulk_stage" and args[1] == 1:
            late.append(run)
            raise StoreUnavailable("no answer")
        return run()

    intercept(engine, frozen)
    with pytest.raises(StoreUnavailable):
        engine.enqueue(KINDS[kind](), {})
    assert not int(_last(late[0]()))
    engine.reclaim()
    assert staged(engine) == {}


def _last(answer: Any) -> Any:
    return answer[-1] if isinstance(answer, list) else answer


def test_an_enqueue_that_takes_too_long_is_given_up_whole(store):
    engine = store.engine()
    other = store.engine_named(engine.name)

    def slowly(name: str, args: tuple[Any, ...], run: Callable[[], Any]) -> Any:
        answer = run()
        if name == "bulk_stage" and args[1] == 1:
            an_hour_passes(engine)
            other.reclaim()
        return answer

    intercept(engine, slowly)
    with pytest.raises(StoreUnavailable):
        engine.enqueue(many(), {})
    assert staged(engine) == {}
    assert take(engine) == []


# -- names of the caller's ---------------------------------------------------------


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["msg_id", "id"])
def test_a_repeated_enqueue_stores_nothing_twice(store, kind):
    engine = store.engine(completed_retention=None)
    jobs = named(kind)
    ids = engine.enqueue(jobs, {})
    assert engine.enqueue(named(kind), {}) == ids
    done = drain(engine, 500)
    assert [one.id for one in done] == ids
    assert engine.enqueue(named(kind), {}) == ids
    assert take(engine) == []


def test_duplicates_inside_one_call(store):
    engine = store.engine()
    jobs = named("msg_id")
    jobs[200] = job("a", msg_id="m3")
    jobs[240] = job("a", msg_id="m230")
    ids = engine.enqueue(jobs, {})
    assert (ids[200], ids[240]) == (ids[3], ids[230])
    assert len(set(ids)) == COUNT - 2
    assert len(drain(engine, 500)) == COUNT - 2


@pytest.mark.parametrize("where", ["live", "ended", "the call"])
def test_a_conflict_writes_nothing(store, where):
    engine = store.engine()
    jobs = named("id")
    other = job("b", id="job220", given_id=True)
    if where == "the call":
        jobs[230] = other
    else:
        engine.enqueue([other], {})
        if where == "ended":
            drain(engine)
    before = content_of(engine)
    with pytest.raises(DuplicateJobError, match="job220"):
        engine.enqueue(jobs, {})
    assert content_of(engine) == before


def content_of(engine: RedisEngine) -> dict[str, Any]:
    engine.archive()
    return content(engine.commands.client, *engine.commands.keys.values())


def publish_elsewhere(engine: RedisEngine, jobs: list[NewJob], *, run: bool) -> None:
    """Let somebody else enqueue ``jobs`` right before the first batch is admitted."""

    def overtaken(admit: Callable[[], Any]) -> Any:
        engine.enqueue(jobs, {})
        if run:
            drain(engine, 500)
        return admit()

    once(engine, "bulk_store", overtaken)


@pytest.mark.extended
@pytest.mark.parametrize("retention", [0, 1000])
@pytest.mark.parametrize("run", [False, True])
def test_somebody_else_has_the_same_idea_meanwhile(store, run, retention):
    engine = store.engine(completed_retention=retention)
    jobs, others = named("msg_id"), named("msg_id")[150:160]
    publish_elsewhere(engine, others, run=run)
    ids = engine.enqueue(jobs, {})
    known = retention != 0 or not run
    assert ids[150:160] == ids_of(others if known else jobs[150:160])
    left = {one.id for one in drain(engine, 500)}
    assert left >= set(ids_of(jobs[160:]))
    assert set(ids_of(jobs[150:160])).isdisjoint(left) == known


@pytest.mark.extended
@pytest.mark.parametrize("dies", [True, False])
def test_jobs_whose_names_only_redis_remembers_are_enqueued(store, dies):
    """History was trimmed, so the names are free again; whoever admits the jobs sees to it."""
    engine = store.engine(completed_retention=1)
    engine.enqueue(named("msg_id"), {})
    drain(engine, 500)
    store.age(engine.name)
    prune_engine(engine)
    JobKey.objects.all().delete()  # As after a day.
    jobs = named("msg_id")
    if dies:
        interrupt(engine, "bulk_commit", 0, Dies(), after=True)
        with pytest.raises(Dies):
            engine.enqueue(jobs, {})
        engine.reclaim()
    else:
        # Somebody else finds the committed batches first.
        other = store.engine_named(engine.name, completed_retention=1)
        once(engine, "bulk_commit", lambda run: (run(), other.reclaim())[0])
        ids = engine.enqueue(jobs, {})
        assert ids[:-1] == ids_of(jobs)[:-1]
    assert staged(engine) == {}
    assert {one.id for one in drain(engine, 500)} >= set(ids_of(jobs)[:-1])


def test_the_answer_is_right_when_others_admit_the_jobs(store):
    engine = store.engine()
    other = store.engine_named(engine.name)
    jobs, others = named("msg_id"), named("msg_id")[150:160]

    def overtaken(run: Callable[[], Any]) -> Any:
        other.enqueue(others, {})
        answer = run()
        other.reclaim()
        return answer

    once(engine, "bulk_commit", overtaken)
    ids = engine.enqueue(jobs, {})
    assert ids == [*ids_of(jobs)[:150], *ids_of(others), *ids_of(jobs)[160:]]
    assert sorted(one.id for one in drain(engine, 500)) == sorted(ids)


def test_batches_are_bounded_by_jobs_and_by_size():
    plain = [job("a") for _ in range(COUNT)]
    assert [len(one) for one in codec.chunks(plain)] == [100, 100, 50]
    mixed = [*plain[:70], job("b")]
    assert [len(one) for one in codec.chunks(mixed)] == [50, 21]
    large = [job("a", payload="x" * 900_000) for _ in range(5)]
    assert [len(one) for one in codec.chunks(large)] == [2, 2, 1]


@pytest.mark.parametrize("kind", ["mixed", "row"])
def test_a_batch_lost_in_a_failover_fails_the_whole_enqueue(store, kind):
    engine = store.engine()

    def lose_second_chunk(name, args, run):
        return 1 if name == "bulk_stage" and args[1] == 1 else run()

    intercept(engine, lose_second_chunk)
    with pytest.raises(StoreUnavailable, match="Nothing was stored"):
        engine.enqueue(KINDS[kind](), {})
    engine.reclaim()
    assert (store.live(engine.name), staged(engine)) == ({}, {})


def test_an_enqueue_that_expires_between_batches_leaves_no_payloads(store, monkeypatch):
    engine, encode = store.engine(), codec.encode_packed

    def expire_and_encode(*args):
        an_hour_passes(engine)
        engine.reclaim()
        return encode(*args)

    monkeypatch.setattr(codec, "encode_packed", expire_and_encode)
    with pytest.raises(StoreUnavailable):
        engine.enqueue(KINDS["row"](), {})
    assert content_of(engine).keys() <= {engine.commands.keys[key] for key in ("state", "owner")}
