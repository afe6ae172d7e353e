"""Purging, cancelling and requeueing beside other transactions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest
from django.db import transaction

from tests.contract.jobs import drain
from tests.races.roles import Note, enqueue_notes
from tests.races.stores import crossing_rows
from tests.races.threads import Background, Halt
from vtrr_django.models import FailedJob

PARTITIONS = ["", "a", "b", "c"]


@pytest.mark.slow
def test_purging_what_is_being_leased(store, make_queue, make_process_group, size):
    queue = make_queue(COMPLETED_RETENTION=None)
    group = make_process_group(queue)
    group.start("consume", n=2)
    group.start("consume_in_one_trip", n=5)
    total = removed = 0
    for turn in range(size(2, 40)):
        for key in PARTITIONS:
            total += len(enqueue_notes(queue, key, size(300, 5000)))
        removed += queue.purge("a") + (queue.purge() if turn % 2 else queue.purge("b"))
    assert removed
    group.flag("drain")
    group.join()
    assert drain(queue.engine) == []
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


@crossing_rows
def test_requeue_skips_failed_jobs_that_are_locked(store, make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    queue = make_queue(SHARES={"a": 2.0})
    for _ in range(7):
        queue.publish(Note(), partition_key="a")
    ids = [job.id for job in queue.lease(7) if queue.fail(job, "r")]
    failed = FailedJob.objects.using(store.history_alias).filter(queue=queue.name)
    with transaction.atomic(using=store.history_alias):
        assert len(failed.filter(id__in=ids[:3]).select_for_update()) == 3
        assert Background(lambda: queue.requeue(limit=2)).result() == ids[3:5]
        assert Background(queue.requeue).result() == ids[5:]
    assert queue.requeue() == ids[:3]
