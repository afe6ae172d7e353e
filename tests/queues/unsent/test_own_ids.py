"""An enqueue with its own ``id`` or ``msg_id`` works without Redis, and never harms another job."""

from contextlib import nullcontext
from unittest import mock
from uuid import uuid4

import pytest
from django.db import transaction

from tests.queues.batches.helpers import Tasks, summary
from tests.queues.unsent.helpers import (
    concurrent,
    database_down,
    down,
    drain,
    flush,
    frozen,
    put,
    ready,
    records,
    recover,
)
from tests.races.threads import Background, Halt
from vtrr_django import DuplicateJobError, StoreUnavailable
from vtrr_django.engines.shared.records import JobRecords
from vtrr_django.models import FailedJob
from vtrr_django.testing import run_jobs

anywhere = pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
either_key = pytest.mark.parametrize("key", ["id", "msg_id"])


@anywhere
@either_key
def test_while_redis_is_down(queue, server, block, key):
    finished = put(queue, "A", **{key: "finished"})
    drain(queue)
    waiting = put(queue, "B", **{key: "waiting"})
    with down(server), block():
        assert put(queue, "A", **{key: "finished"}) == finished
        assert put(queue, "B", **{key: "waiting"}) == waiting
        assert put(queue, "C", **{key: "new"}) == put(queue, "C", **{key: "new"})
        with pytest.raises(DuplicateJobError):
            put(queue, "X", id=waiting[0])
    queue.reclaim()
    assert ready(queue) == ["B", "C"]


@either_key
def test_while_the_database_is_down(queue, server, clock, key, caplog):
    put(queue, "F", **{key: "finished"})
    drain(queue)
    queue.archive()
    waiting = put(queue, "A", **{key: "waiting"})
    queue.reclaim()
    with database_down():
        assert put(queue, "A", **{key: "waiting"}) == waiting
        for label, value in [("F", "finished"), ("N", "new")]:  # Only the history can tell.
            with pytest.raises(StoreUnavailable):
                put(queue, label, **{key: value})
        put(queue, "B", unique="until_started")
        put(queue, "C")
    assert caplog.text.count("are only in Redis") == 1
    queue.reclaim()
    flush(server)
    recover(queue, clock)
    assert sorted(drain(queue)) == list("ABC")


def test_while_both_are_down(queue, server):
    with down(server), database_down(), pytest.raises(StoreUnavailable):
        put(queue, "A", id="k")
    queue.reclaim()
    assert drain(queue) == []


@either_key
def test_a_job_that_redis_has_lost_is_still_a_duplicate(queue, server, key):
    first = put(queue, "A", **{key: "k"})
    queue.reclaim()
    flush(server)
    assert put(queue, "A", **{key: "k"}) == first
    queue.reclaim()
    assert drain(queue) == ["A"]


@pytest.fixture
def unused():
    """An id that no test has used. InnoDB locks the gap next to a deleted row with the same key."""
    return uuid4().hex


def race(queue, first, second):
    """Enqueue in two transactions, where the second has checked before the first commits."""
    halt = Halt()

    def other_request():
        with transaction.atomic():
            return put(queue, "Y") + put(queue, **second)

    with transaction.atomic():
        ids = put(queue, **first)
        with mock.patch.object(JobRecords, "matches", halt.behind(JobRecords.matches)):
            other = Background(other_request)
            halt.reached()
        halt.go_on()
    return ids, other


@concurrent
def test_the_second_of_two_different_jobs_is_refused_before_its_commit(queue, unused):
    _, other = race(queue, {"labels": "A", "id": unused}, {"labels": "B", "id": unused})
    with pytest.raises(DuplicateJobError):
        other.result()
    queue.reclaim()
    assert (drain(queue), FailedJob.objects.count()) == (["A"], 0)


@concurrent
@either_key
def test_two_identical_jobs_both_commit_and_run_once(queue, key, unused):
    job = {"labels": "A", key: unused}
    ids, other = race(queue, job, job)
    found = {queue.find(job_id).id for job_id in (*ids, other.result()[1])}
    queue.reclaim()
    assert (sorted(drain(queue)), len(found)) == (["A", "Y"], 1)


def test_a_job_whose_id_turns_out_to_be_taken_fails_alone(configure, server):
    put(configure(RELIABLE_ENQUEUE=False), "A", id="17", partition_key="b")
    tasks = Tasks(queue := configure())
    with down(server), queue.batch(then=tasks.then, partition_key="a") as batch:
        put(queue, "B", id="17", lock="x", ordered=True)
        put(queue, "C", lock="x", ordered=True)
    queue.reclaim()
    [failed] = FailedJob.objects.all()
    assert (queue.find(failed.id).args, queue.find("17").args) == (["B"], ["A"])
    run_jobs(queue)
    queue.archive()
    assert (sorted(tasks.ran), queue.find("17").status, records()) == (["A", "C"], "completed", 0)
    assert tasks.calls == [summary(batch.id, completed=1, failed=1)]


@anywhere
@pytest.mark.parametrize("key", [{}, {"id": "k"}])
def test_a_push_that_timed_out_is_not_repeated(configure, server, block, key):
    queue = configure(COMPLETED_RETENTION=0, URL=f"{server.url()}?socket_timeout=0.3")
    put(queue, ["loads the script"], **({"id": "other"} if key else {}))
    drain(queue)
    enqueue = queue.engine.enqueue

    def time_out(jobs, shares):
        enqueue(jobs, shares)
        with frozen(server):
            return enqueue(jobs, shares)

    with mock.patch.object(queue.engine, "enqueue", time_out), block():
        put(queue, "A", **key)
    assert queue.ack(*queue.lease())
    queue.archive()
    queue.reclaim()
    assert drain(queue) == []
