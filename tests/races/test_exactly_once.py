"""Leasing and enqueuing at full speed from several processes: each job runs exactly once."""

import pytest

pytestmark = pytest.mark.extended


def test_two_processes_lease_while_a_third_enqueues_in_transactions(
    store, make_queue, make_process_group, size
):
    queue = make_queue(COMPLETED_RETENTION=None)
    group = make_process_group(queue)
    group.start("consume", n=1)
    group.start("consume_in_one_trip", n=10)
    producer = group.start(
        "produce", seed=1, transactions=size(20, 4000), partitions=["", "a", "b", "c"]
    )
    group.join(producer, seconds=250)
    group.flag("drain")
    group.join(seconds=250)
    enqueued = sorted(job_id for kept, _ in group.journal.said("enqueued") for job_id in kept)
    assert sorted(group.journal.first_words("run")) == enqueued
    assert sorted(row["id"] for row in store.history(queue.name)["completed"]) == enqueued
    assert store.live(queue.name) == {}
