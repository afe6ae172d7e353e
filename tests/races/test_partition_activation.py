"""Jobs that arrive, or places that become free, at the worst moment: none is left behind.

A partition with a job to run that nobody knows of would wait for the next sweep, and as
long as others keep the workers busy, only ``reclaim()`` sweeps. So each test has a busy
neighbour and asks for the job among the next leases, where fairness puts it.
"""

from functools import partial

import pytest

from tests.races.breakpoints import wrap_step
from tests.races.roles import enqueue_notes, publish_note, run_next
from tests.races.stores import crossing_rows
from tests.races.threads import Background, Halt

pytestmark = pytest.mark.extended

NEIGHBOURS = 20


@pytest.fixture(params=["worker", "enqueue"])
def publish_late(request):
    """Enqueue a job whose partition is activated by the next lease, or by the enqueue itself."""
    return partial(publish_note, msg_id="late" if request.param == "enqueue" else None)


@crossing_rows
def test_a_job_that_arrives_while_a_worker_finds_its_partition_empty(
    store, make_queue, monkeypatch, publish_late
):
    queue, halt = make_queue(), Halt()
    publish_note(queue)
    wrap_step(monkeypatch, queue, "save leased partitions", halt.before)
    worker = Background(queue.lease)
    halt.reached()
    late = publish_late(queue)
    enqueue_notes(queue, "neighbour", NEIGHBOURS)
    halt.go_on()
    assert len(worker.result()) == 1
    assert late in run_next(queue)


@crossing_rows
def test_a_job_that_arrives_while_a_lease_activates_and_empties_its_partition(
    store, make_queue, monkeypatch
):
    queue, halt = make_queue(), Halt()
    publish_note(queue)
    run_next(queue)
    publish_note(queue)
    wrap_step(monkeypatch, queue, "save leased partitions", halt.before)
    worker = Background(queue.lease)
    halt.reached()
    late = publish_note(queue)
    enqueue_notes(queue, "neighbour", NEIGHBOURS)
    assert queue.lease()[0].partition_key == "neighbour"  # It skips the locked partition.
    halt.go_on()
    assert len(worker.result()) == 1
    assert late in run_next(queue)


@crossing_rows
def test_a_lease_gets_a_job_of_a_partition_that_another_lease_was_activating(
    store, make_queue, monkeypatch
):
    queue, first, second = make_queue(), Halt(), Halt()
    publish_note(queue)
    run_next(queue)
    ids = [publish_note(queue) for _ in range(2)]
    wrap_step(monkeypatch, queue, "save leased partitions", first.before)
    wrap_step(monkeypatch, queue, "sweep", second.before)
    one = Background(queue.lease)
    first.reached()
    other = Background(queue.lease)
    second.reached()
    first.go_on()
    leased = one.result()
    second.go_on()
    assert [job.id for job in leased + other.result()] == ids


@crossing_rows
def test_a_job_that_arrives_while_a_cancel_finds_its_partition_empty(
    store, make_queue, monkeypatch, publish_late
):
    queue, halt = make_queue(), Halt()
    only = publish_note(queue, msg_id="activates the partition")
    wrap_step(monkeypatch, queue, "read next jobs", halt.behind)
    canceller = Background(lambda: queue.cancel(only))
    halt.reached()
    late = publish_late(queue)
    enqueue_notes(queue, "neighbour", NEIGHBOURS)
    halt.go_on()
    assert canceller.result() == [only]
    assert late in run_next(queue)


@crossing_rows
@pytest.mark.parametrize(("end", "more"), [("ack", ()), ("retry", (60,))])
def test_a_place_that_becomes_free_while_an_enqueue_finds_none(
    store, make_queue, monkeypatch, end, more
):
    queue, halt = make_queue(PARTITION_LIMIT=1), Halt()
    publish_note(queue)
    running = queue.lease()[0]
    wrap_step(monkeypatch, queue, "count running jobs", halt.behind)
    client = Background(lambda: publish_note(queue, msg_id="m"))
    halt.reached()
    assert getattr(queue, end)(running, *more)
    enqueue_notes(queue, "neighbour", NEIGHBOURS)
    halt.go_on()
    assert client.result() in run_next(queue)


@crossing_rows
def test_a_place_that_becomes_free_while_a_worker_finds_none(store, make_queue, monkeypatch):
    queue, halt = make_queue(PARTITION_LIMIT=2), Halt()
    ids = [publish_note(queue) for _ in range(3)]
    running = queue.lease()[0]
    wrap_step(monkeypatch, queue, "save leased partitions", halt.before)
    worker = Background(queue.lease)
    halt.reached()
    assert queue.ack(running)
    enqueue_notes(queue, "neighbour", NEIGHBOURS)
    halt.go_on()
    assert [job.id for job in worker.result()] == [ids[1]]
    assert ids[2] in run_next(queue)
