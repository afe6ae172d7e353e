"""The end of a busy period makes all partitions even, also those that have just come.

One that became a candidate meanwhile, and kept the tag of the period that is over, would wait
for as many jobs of the others as it had once been ahead.
"""

from __future__ import annotations

from typing import Any

import pytest
from django.db.models import F

from tests.contract.stores import Store
from tests.races.breakpoints import wrap_step
from tests.races.roles import Note, enqueue_notes
from tests.races.stores import crossing_rows, partition_rows
from tests.races.threads import Background, Halt
from vtrr_django import Queue
from vtrr_django.models import Partition

pytestmark = pytest.mark.extended

AHEAD = 1000
"""Virtual time that partition "a" has when the period ends; far more than the others get to."""


def _ahead(queue: Queue) -> Any:
    """Return the only job that is left, leased, and its partition far ahead by that lease."""
    queue.publish(Note(), partition_key="a", weight=AHEAD)
    [job] = queue.lease()
    return job


def _next(queue: Queue, count: int) -> list[str]:
    """Lease some jobs, one after the other; return their partitions."""
    return [job.partition_key for _ in range(count) for job in queue.lease()]


def _overtake(store: Store, queue: Queue, key: str) -> None:
    """Leave a candidate as who is killed in the race does: with the tag of an earlier period."""
    rows = Partition.objects.using(store.alias).filter(queue=queue.name, partition_key=key)
    assert rows.update(period=F("period") - 1, virtual_time=AHEAD) == 1


@crossing_rows
def test_a_job_that_arrives_while_the_busy_period_ends(store, make_queue, monkeypatch):
    queue, ending = make_queue(), Halt()
    last = _ahead(queue)
    wrap_step(monkeypatch, queue, "end busy period", ending.behind)
    worker = Background(lambda: queue.ack(last))
    ending.reached()
    enqueue_notes(queue, "a", 2)
    ending.go_on()
    assert worker.result()
    enqueue_notes(queue, "b", 20)
    enqueue_notes(queue, "c", 20)
    assert sorted(_next(queue, 3)) == ["a", "b", "c"]


@crossing_rows
def test_a_partition_that_becomes_a_candidate_when_the_busy_period_has_ended(
    store, make_queue, monkeypatch
):
    queue, ending, joining = make_queue(), Halt(), Halt()
    last = _ahead(queue)
    wrap_step(monkeypatch, queue, "end busy period", ending.behind)
    wrap_step(monkeypatch, queue, "refresh locked partitions", joining.behind)
    worker = Background(lambda: queue.ack(last))
    ending.reached()
    publisher = Background(lambda: enqueue_notes(queue, "a", 2))
    joining.reached()
    ending.go_on()
    assert worker.result()
    joining.go_on()
    publisher.result()
    enqueue_notes(queue, "b", 20)
    enqueue_notes(queue, "c", 20)
    assert sorted(_next(queue, 3)) == ["a", "b", "c"]


@crossing_rows
def test_a_lease_that_activates_a_partition_while_the_busy_period_ends(
    store, make_queue, monkeypatch
):
    queue, ending, leasing = make_queue(), Halt(), Halt()
    last = _ahead(queue)
    wrap_step(monkeypatch, queue, "end busy period", ending.behind)
    wrap_step(monkeypatch, queue, "save leased partitions", leasing.before)
    worker = Background(lambda: queue.ack(last))
    ending.reached()
    for _ in range(2):
        enqueue_notes(queue, "a")
    other_worker = Background(queue.lease)
    leasing.reached()
    ending.go_on()
    assert worker.result()
    leasing.go_on()
    assert len(other_worker.result()) == 1
    enqueue_notes(queue, "b", 20)
    enqueue_notes(queue, "c", 20)
    assert sorted(_next(queue, 3)) == ["a", "b", "c"]


@partition_rows
def test_the_sweep_finds_a_candidate_with_the_tag_of_an_earlier_period(store, make_queue):
    queue = make_queue()
    for key in ("a", "b", "c"):
        enqueue_notes(queue, key, 20)
    _overtake(store, queue, "a")
    queue.reclaim()
    assert sorted(_next(queue, 3)) == ["a", "b", "c"]


@partition_rows
def test_a_lease_of_such_a_candidate_sets_nobody_back(store, make_queue):
    queue = make_queue()
    enqueue_notes(queue, "a", 20)
    _overtake(store, queue, "a")
    assert _next(queue, 1) == ["a"]
    for key in ("b", "c"):
        enqueue_notes(queue, key, 20)
    assert queue.partitions("b")[0].virtual_time < AHEAD
    assert sorted(_next(queue, 6)) == ["a", "a", "b", "b", "c", "c"]


@partition_rows
def test_settings_of_such_a_candidate_do_not_put_it_ahead(store, make_queue):
    queue = make_queue()
    enqueue_notes(queue, "b", 60)
    assert len(_next(queue, 30)) == 30
    enqueue_notes(queue, "a", 30)
    _overtake(store, queue, "a")
    queue.set_partition("a", limit=25)
    assert _next(queue, 20).count("a") in range(9, 12)
