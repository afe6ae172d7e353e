"""The store goes away under running workers: they carry on by themselves, and no job is lost."""

from __future__ import annotations

import random

import pytest

from tests.races.roles import Note
from tests.races.waiting import until

LEASE = 300.0
"""No lease runs out by itself, so nothing may run twice."""


@pytest.mark.slow
@pytest.mark.disrupts_store
def test_workers_outlive_an_outage_of_their_store(store, make_queue, make_process_group, size):
    queue = make_queue(LEASE_SECONDS=LEASE, RECLAIM_INTERVAL=0.1, COMPLETED_RETENTION=None)
    group = make_process_group(queue)
    workers = [group.start("work_through_outages", concurrency=2) for _ in range(2)]
    group.heard("begun", 2)
    server, rng = store.server(), random.Random(1)
    numbers: list[int] = []
    for turn in range(1, size(2, 15) + 1):
        queue.pause()
        for _ in range(40):
            numbers.append(len(numbers))
            queue.publish(Note(numbers[-1]), partition_key=rng.choice("abc"))
        done = len(group.journal.said("run"))
        queue.resume()
        group.heard("run", done + 5)
        with server.away():
            group.heard("away", len(group.journal.said("away")) + turn % 2 + 1)
        # A lease whose answer got lost is nobody's, until it runs out.
        until(lambda: not queue.stats()["ready"], "all jobs to be leased")
    for worker in workers:
        worker.terminate()
    group.join()
    assert [worker.exitcode for worker in workers] == [0, 0]

    # What a worker had leased and not begun, it has released.
    lost = {job for job, row in store.live(queue.name).items() if row["state"] == "leased"}
    store.advance(queue.name, LEASE + 1)
    heir = group.start("work_through_outages", concurrency=2)
    until(lambda: not store.live(queue.name), "all jobs to end")
    heir.terminate()
    group.join(heir)
    assert sorted(group.journal.first_words("run")) == numbers
    completed = store.history(queue.name)["completed"]
    assert len(completed) == len(numbers)
    assert {row["delivery_count"] for row in completed} == {0}
    assert {row["id"] for row in completed if row["timeouts"]} == lost


@pytest.mark.disrupts_store
@pytest.mark.stores("postgres", "redis", slow=["sqlite", "mariadb"])
def test_a_caller_gets_store_unavailable_and_can_continue_after_the_outage(
    store, make_queue, make_process_group
):
    queue = make_queue()
    group = make_process_group(queue)
    process = group.start("use_through_an_outage")
    group.heard("in")
    with store.server().away():
        group.flag("away")
        group.heard("refused")
    group.flag("back")
    group.join(process)
    ran = group.journal.said("run")
    assert ran
    assert all(acked for _, acked in ran)
    assert store.live(queue.name) == {}
