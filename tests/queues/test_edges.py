"""Edge cases of the public API: coroutines, connections, transactions and failing callbacks."""

from __future__ import annotations

import contextlib
import random
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.core import serializers
from django.db import OperationalError, connections, transaction
from django.forms import model_to_dict
from django.test import override_settings
from django.utils import timezone

from tests.contract.stores import SQL_STORES
from tests.errors import invalid
from tests.races.roles import Note
from vtrr_django import ConfigurationError, DuplicateJobError, Queue
from vtrr_django.connections import DjangoHooks, pool_size
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.models import CompletedJob, Job, Partition
from vtrr_django.signals import job_finished

pytestmark = pytest.mark.stores("sqlite")

outside_default_database = pytest.mark.stores("postgres", "redis")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


def test_an_async_handler_runs_to_its_end(queue):
    ran: list[int] = []

    @queue.handler
    async def handle(note: Note) -> None:
        ran.append(note.number)

    queue.publish(Note(7))
    assert queue.worker().run_burst().succeeded == 1
    assert ran == [7]


def test_a_coroutine_has_the_self_of_any_task(queue):
    """And its connections are those of the thread that a worker looks after."""
    seen: list[tuple[str, int, str]] = []

    @queue.task(max_retries=1)
    async def work(self: Any) -> None:
        thread = (await sync_to_async(threading.current_thread)()).name
        seen.append((self.request.vtrr_job.id, self.request.retries, thread))
        if not self.request.retries:
            raise self.retry(countdown=0)
        assert await CompletedJob.objects.acount() == 0

    job_id = work.enqueue(partition_key="a")
    assert queue.worker().run_burst().succeeded == 1
    thread = seen[0][2]
    assert thread.startswith("vtrr-")
    assert seen == [(job_id, 0, thread), (job_id, 1, thread)]


def test_generators_are_refused_at_decoration(queue):
    def task(self: Any) -> Any:
        yield 1

    async def async_task(self: Any) -> Any:
        yield 1

    def handler(note: Note) -> Any:
        yield 1

    for function in (task, async_task):
        with pytest.raises(TypeError, match="generator"):
            queue.task(function)
    with pytest.raises(TypeError, match="generator"):
        queue.handler(handler)


def test_a_function_that_returns_an_awaitable_fails_and_is_not_completed(queue):
    async def inner() -> None: ...

    @queue.task
    def work(self: Any) -> Any:
        return inner()

    work.enqueue(partition_key="a")
    assert queue.worker().run_burst().failed == 1
    assert "async def" in queue.stats()["recent_failures"][0]["reason"]


@pytest.mark.parametrize(
    ("pool", "size"), [(None, None), (False, None), (True, 4), ({"max_size": 9}, 9), ({}, None)]
)
def test_the_size_of_a_pool(pool, size):
    connection = connections["default"].copy()
    connection.settings_dict = connection.settings_dict | {"OPTIONS": {"pool": pool}}
    assert pool_size(connection) == size


@pytest.mark.parametrize(("size", "kept"), [(None, True), (4, False)])
def test_a_pooled_connection_goes_back_before_a_job_runs(store, monkeypatch, size, kept):
    connection = connections[store.databases[-1]]
    connection.ensure_connection()
    monkeypatch.setattr("vtrr_django.connections.hooks.pool_size", lambda _: size)
    with transaction.atomic(using=connection.alias):
        DjangoHooks().before_job()
        assert not connection.closed_in_transaction, "it is whose the transaction is"
    DjangoHooks().before_job()
    assert (connection.connection is not None) == kept


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("max_age", [0, 600])
@pytest.mark.parametrize("hook", ["before_store", "after_job"])
def test_a_connection_is_only_checked_when_it_is_used(store, queue, monkeypatch, max_age, hook):
    """An earlier check could hang while the worker only needs another store."""
    connection = connections[store.alias]
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    connection.close()  # one that another test has opened would be too old
    queue.publish(Note())
    asked: list[bool] = []
    monkeypatch.setattr(connection, "is_usable", lambda: asked.append(True) or True)

    connection.errors_occurred = True
    getattr(DjangoHooks(), hook)()
    assert asked == []
    assert len(queue.lease()) == 1
    assert asked == [True]


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("form", ["json", "jsonl", "xml"])
def test_live_jobs_survive_dumpdata_and_loaddata(store, queue, form):
    queue.publish(Note())
    rows = Job.objects.using(store.alias).filter(queue=queue.name)
    [before] = rows
    text = serializers.serialize(form, rows)
    rows.delete()
    for loaded in serializers.deserialize(form, text):
        loaded.save(using=store.alias)
    [after] = rows.all()
    assert before.created_at == after.created_at == model_to_dict(after)["created_at"]
    assert (after.claimed_at, after.lease_expires_at) == (None, before.lease_expires_at)
    assert len(queue.lease()) == 1


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("use_tz", [True, False])
def test_live_jobs_can_be_filtered_by_time(store, queue, use_tz):
    queue.publish(Note())
    with override_settings(USE_TZ=use_tz, TIME_ZONE="Europe/Berlin"):
        rows = Job.objects.using(store.alias).filter(queue=queue.name)
        soon = timezone.now() + timedelta(minutes=5)
        assert rows.filter(created_at__lte=soon, created_at__gte="2020-01-01 00:00").count() == 1
        assert rows.filter(created_at__gt=soon).count() == 0


@pytest.mark.stores("sqlite", "redis")
def test_without_time_zones_a_naive_time_is_the_projects(queue, store):
    with override_settings(USE_TZ=False, TIME_ZONE="UTC"):
        queue.publish(Note(), scheduled_at=timezone.now() + timedelta(hours=1))
    [row] = store.live(queue.name).values()
    assert timedelta(minutes=59) < row["scheduled_at"] - datetime.now(UTC) < timedelta(minutes=61)


@outside_default_database
def test_an_id_of_another_job_is_refused_before_the_commit(queue):
    queue.publish(Note(), id="taken")
    with transaction.atomic():
        assert queue.publish(Note(), id="taken") == "taken"
        assert queue.publish(Note(2), id="waits") == "waits"
        for taken in ("taken", "waits"):
            with pytest.raises(DuplicateJobError, match=taken):
                queue.publish(Note(1), id=taken)
    assert queue.stats()["ready"] == 2


def bulk(queue: Queue, *items: dict[str, Any]) -> list[str]:
    """Publish items in one call."""
    return queue.put_all([{"task": "t", "partition_key": "a", **one} for one in items], path="jobs")


@pytest.mark.parametrize("name", ["id", "msg_id"])
@outside_default_database
def test_a_name_given_twice_in_one_call_before_the_commit_is_one_job(queue, name):
    with transaction.atomic():
        first, second, other, third = bulk(queue, *({name: one} for one in "mmnm"))
        assert first == second == third != other
        assert bulk(queue, {name: "m"}, {name: "n"}, {name: "m"}) == [first, other, first]
    assert {queue.job(one) is not None for one in (first, other)} == {True}
    assert queue.stats()["ready"] == 2


@outside_default_database
def test_an_id_given_twice_in_one_call_to_different_jobs_is_refused_before_the_commit(queue):
    with transaction.atomic():
        with pytest.raises(DuplicateJobError, match="taken"):
            bulk(queue, {"msg_id": "m"}, {"id": "taken"}, {"id": "taken", "partition_key": "b"})
        [other] = bulk(queue, {"msg_id": "m"})
        assert bulk(queue, {"id": "taken", "partition_key": "b"}) == ["taken"]
    assert queue.stats()["ready"] == 2
    assert queue.job(other) is not None


@outside_default_database
def test_a_msg_id_of_a_stored_job_given_twice_before_the_commit_is_that_job(queue):
    stored = queue.publish(Note(), msg_id="m")
    with transaction.atomic():
        assert [queue.publish(Note(), msg_id="m") for _ in range(3)] == [stored] * 3
    assert queue.stats()["ready"] == 1


@pytest.mark.parametrize("seed", range(3))
@outside_default_database
def test_whatever_is_rolled_back_before_the_commit_every_id_is_one_of_a_job(queue, seed):
    rng = random.Random(seed)

    def some_calls(depth: int) -> dict[str, str | None]:
        """Enqueue and open savepoints; return the msg_ids of what is not rolled back."""
        kept: dict[str, str | None] = {}
        for _ in range(rng.randrange(1, 6)):
            if depth and rng.random() < 0.5:
                with transaction.atomic():
                    inner = some_calls(depth - 1)
                    if rng.random() < 0.5:
                        transaction.set_rollback(True)
                        inner = {}
                kept |= inner
            items = [{"msg_id": rng.choice("lmnop")} for _ in range(rng.randrange(1, 4))]
            items += [{}] * rng.randrange(2)
            names = [one.get("msg_id") for one in items]
            for job_id, name in zip(bulk(queue, *items), names, strict=True):
                kept[job_id] = name
            if rng.random() < 0.2:
                bulk(queue, {})
                kept[f"one more {len(kept)}"] = None
        return kept

    with transaction.atomic():
        kept = some_calls(4)
    there = {one: name for one, name in kept.items() if not one.startswith("one more")}
    found = {one: queue.job(one) for one in there}
    assert {one: job and job.msg_id for one, job in found.items()} == there
    assert None not in found.values()
    assert queue.stats()["ready"] == len(kept)
    msg_ids = [name for name in there.values() if name is not None]
    assert len(msg_ids) == len(set(msg_ids))


class Counted(list[Any]):
    """Counts how often somebody looks at an entry."""

    looks = 0

    def __iter__(self) -> Iterator[Any]:
        for one in super().__iter__():
            self.looks += 1
            yield one

    def __reversed__(self) -> Iterator[Any]:
        for one in super().__reversed__():
            self.looks += 1
            yield one


@pytest.mark.parametrize("items", [[{}], [{"msg_id": "m"}], [{}, {"msg_id": "m"}, {}]])
@outside_default_database
def test_enqueues_of_one_transaction_do_not_look_at_all_before_them(queue, items):
    class Enough(Exception):
        pass

    count = 60
    with contextlib.suppress(Enough), transaction.atomic():
        connections["default"].run_on_commit = entries = Counted()
        for number in range(count):
            item = items[number % len(items)]
            bulk(queue, {key: f"{value}{number}" for key, value in item.items()})
            transaction.on_commit(lambda: None)
        assert len(entries) == 2 * count
        assert entries.looks <= 2 * len(entries)
        raise Enough
    assert queue.stats()["ready"] == 0


@pytest.mark.stores(*SQL_STORES)
def test_a_share_that_cannot_be_asked_in_the_midst_of_a_lease_is_logged(store, make_queue, caplog):
    shares = {"acme": 5.0, "globex": 2.0}
    queue = make_queue(SHARES=lambda key: shares[key])
    for key in ("acme", "globex"):
        queue.publish(Note(), partition_key=key)
        # As a crash leaves it, between the commit of a job and what follows it.
        Partition.objects.using(store.alias).filter(queue=queue.name, partition_key=key).delete()
        share = shares.pop(key) if key == "globex" else shares[key]
        assert [job.partition_key for job in queue.lease()] == [key]
        [found] = queue.partitions(key)
        assert found.share == (1.0 if key == "globex" else share)
    [told] = [one.getMessage() for one in caplog.records if one.name == "vtrr_django.queue"]
    assert "globex" in told


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("n", [0, 2])
@pytest.mark.usefixtures("portable")
def test_a_connection_lost_after_the_commit_loses_neither_acks_nor_leases(
    store, make_queue, listen, caplog, n
):

    def lose(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        after_commit = not connections[store.alias].in_atomic_block
        if "SELECT partition_key, at_limit " in sql and after_commit:
            raise OperationalError("the connection is gone")
        return execute(sql, params, many, context)

    queue = make_queue(PARTITION_LIMIT=1)
    for key in ("a", "b", "c", "d", "a"):
        queue.publish(Note(), partition_key=key)
    first = queue.lease(2)
    acks = [Outcome(kind=OutcomeKind.ACK, job_id=one.id, token=one.token) for one in first]
    finished = listen(job_finished, queue)
    caplog.clear()
    with connections[store.alias].execute_wrapper(lose):
        done, leased = queue.source.finish_and_lease(acks, n, worker_id="w")
    assert done == [True, True]
    assert len(leased) == n
    assert [call.kwargs["job_id"] for call in finished.call_args_list] == [one.id for one in first]
    [told] = [one for one in caplog.records if one.name == "vtrr_django.queue"]
    assert "the connection is gone" in told.getMessage()
    # What was not done, a reclaim does: the place that the end of the job of "a" left.
    queue.reclaim()
    assert {one.partition_key for one in queue.lease(3)} | {
        one.partition_key for one in leased
    } == {"a", "c", "d"}


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("said", [ZeroDivisionError("secret"), "seven", float("nan")])
def test_shares_that_cannot_be_asked_keep_nobody_from_steering(make_queue, said):
    broken = True

    def share_of(partition_key: str) -> Any:
        if broken and isinstance(said, Exception):
            raise said
        return said if broken else 3.0

    def standing() -> tuple[float, int | None, bool]:
        [one] = queue.partitions("acme")
        return one.share, one.limit, one.paused

    queue = make_queue(SHARES=share_of)
    queue.pause("acme")
    assert standing() == (1.0, None, True)
    queue.set_partition("acme", limit=2)
    queue.set_partition("acme", share=5)
    queue.resume("acme")
    assert standing() == (5.0, 2, False)
    queue.set_partition("acme", share=None)
    assert standing() == (1.0, 2, False)
    broken = False
    queue.publish(Note(), partition_key="acme")
    assert standing() == (3.0, 2, False), "an enqueue asks anew"
    broken = True
    queue.pause("acme")
    assert standing() == (3.0, 2, True), "what was declared is kept"
    if isinstance(said, Exception):
        with pytest.raises(ConfigurationError, match=r"SHARES.*ZeroDivisionError.*acme") as caught:
            queue.publish(Note(), partition_key="acme")
        assert "secret" not in str(caught.value)


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize(("key", "limit"), [("gold", 2), ("", None)])
def test_a_tenant_has_its_declared_share_before_its_first_job(make_queue, key, limit):
    queue = make_queue(SHARES={key: 3.0})
    if limit:
        queue.set_partition(key, limit=limit)
    queue.pause(key)
    assert [(one.share, one.limit, one.paused) for one in queue.partitions()] == [
        (3.0, limit, True)
    ]


@pytest.mark.parametrize("verb", ["ack", "fail", "retry", "snooze", "release", "renew"])
def test_what_is_no_lease_is_refused(queue, verb):
    more = ("no",) if verb == "fail" else ()
    with invalid("job"):
        getattr(queue, verb)("an id", *more)


def test_kwargs_that_are_none_are_named(queue):
    @queue.task
    def work(self: Any) -> None: ...

    with invalid("kwargs"):
        work.enqueue(partition_key="a", kwargs=[1])
