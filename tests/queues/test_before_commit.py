"""Ids and duplicates of jobs that wait for the commit of a transaction outside their store."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from typing import Any

import pytest
from django.db import connections, transaction

from tests.races.roles import Note
from vtrr_django import DuplicateJobError, Queue

outside_default_database = pytest.mark.stores("postgres", "redis")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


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
