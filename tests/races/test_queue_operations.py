"""Steering a queue while it is leased from: nothing runs twice, nothing is lost or stranded."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from django.db import transaction

from tests.contract.stores import Store
from tests.races.processes import ProcessGroup
from tests.races.roles import Note, enqueue_notes
from tests.races.stores import crossing_rows
from tests.races.threads import Background, Halt, together
from tests.races.waiting import until
from vtrr_django import Queue
from vtrr_django.models import FailedJob

PARTITIONS = ["", "a", "b", "c"]


def _drain(queue: Queue) -> list[str]:
    ids = []
    while jobs := queue.lease(10):
        ids += [job.id for job in jobs]
        assert all([queue.ack(job) for job in jobs])
    return ids


def _fill(queue: Queue, count: int, seed: float = 1) -> list[str]:
    rng = random.Random(seed)
    return [
        queue.publish(Note(), partition_key=rng.choice(PARTITIONS), delay=rng.choice([None, 0.05]))
        for _ in range(count)
    ]


def _wake(queue: Queue) -> None:
    queue.resume()
    for key in PARTITIONS:
        queue.resume(key)
        queue.set_partition(key, limit=None)


def _stranded(queue: Queue) -> list[str]:
    """Return the partitions that have jobs to run but are no candidates; nobody may be at work."""
    return [
        partition.partition_key
        for partition in queue.partitions()
        if partition.ready and not partition.paused and not partition.candidate
    ]


@pytest.fixture
def busy(make_queue, make_process_group):
    """A queue that two processes lease from."""

    def make(**config: Any) -> tuple[Queue, ProcessGroup]:
        queue = make_queue(COMPLETED_RETENTION=None, **config)
        group = make_process_group(queue)
        group.start("consume", n=2)
        group.start("consume_in_one_trip", n=5)
        return queue, group

    return make


def _audit(
    store: Store, queue: Queue, group: ProcessGroup, ids: list[str], gone: list[str]
) -> None:
    """Each job ran once or was removed, and never both."""
    group.flag("drain")
    group.join()
    store.advance(queue.name, 1)  # what was delayed is due
    rest = _drain(queue)
    assert store.live(queue.name) == {}
    ran = Counter(group.journal.first_words("run")) + Counter(rest)
    assert set(ran.values()) <= {1}
    assert sorted([*ran, *gone]) == sorted(ids)


@pytest.mark.slow
def test_cancelling_what_is_being_leased(store, busy, size):
    queue, group = busy()
    ids, gone = [], []
    for _ in range(size(10, 200)):
        fresh = _fill(queue, 20)
        ids += fresh
        gone += queue.cancel(fresh[1::2])
    assert gone
    _audit(store, queue, group, ids, gone)


@pytest.mark.slow
def test_purging_what_is_being_leased(store, busy, size):
    queue, group = busy()
    total = removed = 0
    for turn in range(size(2, 40)):
        for key in PARTITIONS:
            total += len(enqueue_notes(queue, key, size(300, 5000)))
        removed += queue.purge("a") + queue.purge(None if turn % 2 else "b")
    assert removed
    group.flag("drain")
    group.join()
    assert _drain(queue) == []
    ran = Counter(group.journal.first_words("run"))
    assert set(ran.values()) <= {1}
    assert len(ran) + removed == total
    assert store.live(queue.name) == {}


@pytest.mark.slow
@crossing_rows
def test_cancelling_a_job_that_becomes_due_in_this_moment(store, make_queue, monkeypatch):
    queue, halt = make_queue(), Halt()
    ids = [queue.publish(Note(), partition_key="a", delay=60) for _ in range(2)]
    store.advance(queue.name, 61)
    engine: Any = queue.engine
    transact = engine._reclaimer.store.transact

    def halting(work: Callable[[Any], Any]) -> Any:
        return transact(halt.behind(work))

    class HaltingStore:
        def __getattr__(self, name: str) -> Any:
            return halting if name == "transact" else getattr(engine.store, name)

    monkeypatch.setattr(engine._reclaimer, "store", HaltingStore())
    upkeep = Background(queue.reclaim)
    halt.reached()
    canceller = Background(lambda: queue.cancel(ids[0]))
    canceller.finishes_within(1)  # Gives it time to reach the row lock.
    halt.go_on()
    upkeep.result()
    assert canceller.result() == [ids[0]]
    assert [*store.live(queue.name)] == [ids[1]]


STEER: dict[str, Callable[[Queue, random.Random], Any]] = {
    "pause": lambda q, rng: q.pause(rng.choice(PARTITIONS)),
    "resume": lambda q, rng: q.resume(rng.choice(PARTITIONS)),
    "pause_all": lambda q, rng: q.pause(),
    "resume_all": lambda q, rng: q.resume(),
    "limit": lambda q, rng: q.set_partition(rng.choice(PARTITIONS), limit=rng.choice([1, 2, None])),
    "share": lambda q, rng: q.set_partition(rng.choice(PARTITIONS), share=rng.uniform(0.1, 9)),
}


@pytest.mark.slow
def test_pauses_limits_and_shares_that_change_all_the_time(
    store, make_queue, make_process_group, size
):
    queue, rng = make_queue(COMPLETED_RETENTION=None), random.Random(1)
    ids, ran = [], []
    for _ in range(size(2, 20)):
        group = make_process_group(queue)
        processes = [
            group.start("consume", n=2),
            group.start("consume", n=1),
            group.start("consume_in_one_trip", n=5),
        ]
        steerers = [
            Background(lambda seed=seed: _steer(queue, seed, size(30, 300))) for seed in range(2)
        ]
        while any(steerer.runs for steerer in steerers):
            ids += _fill(queue, 10, rng.random())
        for steerer in steerers:
            steerer.result()
        group.flag("enough")
        group.join(*processes)
        assert _stranded(queue) == []
        _wake(queue)
        assert _stranded(queue) == []
        ran += group.journal.first_words("run")
    store.advance(queue.name, 1)
    ran += _drain(queue)
    assert store.live(queue.name) == {}
    assert sorted(ran) == sorted(ids)


def _steer(queue: Queue, seed: int, count: int) -> None:
    rng = random.Random(seed)
    for _ in range(count):
        STEER[rng.choice([*STEER, "resume_all"])](queue, rng)


@crossing_rows
def test_letters_that_others_hold_keep_nobody_from_those_behind_them(
    store, make_queue, monkeypatch
):
    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    queue = make_queue(SHARES={"a": 2.0})
    for _ in range(7):
        queue.publish(Note(), partition_key="a")
    ids = [job.id for job in queue.lease(7) if queue.fail(job, "r")]
    letters = FailedJob.objects.using(store.history_alias).filter(queue=queue.name)
    with transaction.atomic(using=store.history_alias):
        assert len(letters.filter(id__in=ids[:3]).select_for_update()) == 3
        assert Background(lambda: queue.requeue(limit=2)).result() == ids[3:5]
        assert Background(queue.requeue).result() == ids[5:]
    assert queue.requeue() == ids[:3]


@pytest.mark.slow
def test_requeueing_what_fails_at_the_same_time(store, make_queue, make_process_group, size):
    queue = make_queue(COMPLETED_RETENTION=None, PARTITION_LIMIT=2)
    group = make_process_group(queue)
    for seed in range(3):
        group.start("consume_and_fail", n=3, seed=seed)
    ids: list[str] = []
    back: Counter[str] = Counter()
    for turn in range(size(8, 200)):
        ids += _fill(queue, 10, turn)
        for requeued in together(
            lambda: queue.requeue(limit=5), lambda: queue.requeue(ids[-50:]), queue.requeue
        ):
            back.update(requeued)
    until(lambda: back.update(queue.requeue(limit=5)) or back, "a job that failed")
    group.flag("enough")
    group.join()
    assert _stranded(queue) == []
    runs = Counter(group.journal.first_words("run"))
    store.advance(queue.name, 1)
    back.update(queue.requeue(limit=1_000_000))
    runs.update(_drain(queue))
    assert runs == Counter(ids) + back
    assert sorted(row["id"] for row in store.history(queue.name)["completed"]) == sorted(ids)
    assert store.history(queue.name)["failed"] == []
    assert store.live(queue.name) == {}
