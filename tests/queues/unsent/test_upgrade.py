"""Jobs without a record, the unsent jobs of 0.6.0, and the records of another Redis."""

import json
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.queues.batches.helpers import Tasks, summary
from tests.queues.unsent.helpers import drain, evict, flush, output, put, ready, records, restores
from vtrr_django.domain.settings.rates import stored_rate
from vtrr_django.engines.shared import losses
from vtrr_django.health import check_health
from vtrr_django.models import JobRecord, UnsentJob
from vtrr_django.testing import run_jobs


@pytest.fixture
def old_jobs(configure):
    """The labels of jobs that have no record, as if an earlier release had enqueued them."""
    queue = configure(RELIABLE_ENQUEUE=False)
    put(queue, "A")
    put(queue, "B", id="k", msg_id="m")
    put(queue, "C", delay=100)
    put(queue, "P", partition_key="paused")
    queue.pause("paused")
    assert records() == 0
    return configure()


@pytest.mark.parametrize("loss", [None, "flush", "early eviction"])
def test_maintenance_covers_the_jobs_that_have_no_record(old_jobs, server, clock, loss, caplog):
    queue = old_jobs
    if loss == "early eviction":
        queue.engine.verify()
        evict(server, "msg_id")
    queue.reclaim()
    assert records() == 4
    if loss == "flush":
        flush(server)
        queue.reclaim()
    assert (put(queue, "X", msg_id="m"), restores(caplog)) == (["k"], [4] if loss else [])
    assert sorted(job.args[0] for job in queue.lease(10) if queue.ack(job)) == ["A", "B"]
    queue.resume("paused")
    clock.advance(100)
    assert sorted(drain(queue)) == ["C", "P"]


def test_jobs_that_have_got_records_are_not_reported_as_lost(configure, server):
    old = configure(RELIABLE_ENQUEUE=False)
    put(old, "AB")
    old.source.record_inventory()
    queue = configure()
    queue.source.send_unsent(60)
    flush(server)
    assert losses.find([queue.engine]) == []


def test_a_job_that_a_worker_without_records_has_run_does_not_return(configure, server, clock):
    put(configure(), "AB")
    configure().reclaim()
    old = configure(RELIABLE_ENQUEUE=False)
    assert old.ack(*old.lease())
    old.archive()
    queue = configure()
    queue.reclaim()
    queue.archive()
    flush(server)
    queue.reclaim()
    assert drain(queue) == ["B"]


def test_a_job_that_ignores_the_commit_is_covered_after_a_rollback(tasks, server):
    with transaction.atomic():
        tasks.work.using(partition_key="a", on_commit=False).enqueue("A")
        transaction.set_rollback(True)
    tasks.queue.reclaim()
    flush(server)
    tasks.queue.reclaim()
    assert drain(tasks.queue) == ["A"]


def test_unsent_jobs_are_imported(queue):
    def save(label, details="{}", **more):
        job = {"id": label, "job_id": label, "task_name": "work", "partition_key": "a"}
        job |= {"payload": json.dumps({"args": [label], "kwargs": {}}), "details": details}
        UnsentJob.objects.create(queue="unsent", created_at=timezone.now(), **job, **more)

    put(queue, "A")
    payload = JobRecord.objects.get().payload
    save("B", json.dumps({"given_id": True}))
    save("C", claimed_until=timezone.now() + timedelta(seconds=30))
    save("corrupt", "{")
    for row in UnsentJob.objects.all():
        UnsentJob.objects.filter(pk=row.pk).update(payload=payload.replace('"A"', f'"{row.id}"'))
    queue.reclaim()
    assert queue.find("corrupt").status == "failed"
    assert (drain(queue), UnsentJob.objects.count()) == (list("ABC"), 0)


@pytest.fixture(params=["Redis", "database"])
def moved(request, configure, server, clock):
    """The tasks and the batch of a queue that has left its jobs in another Redis."""
    tasks = Tasks(queue := configure())
    batch, _ = tasks.batch("A")
    put(queue, "BC", lock="x", ordered=True)
    put(queue, "P", partition_key="paused")
    queue.pause("paused")
    output("vtrr_reclaim")
    stores = {"Redis": {"URL": server.url(1)}, "database": {"ENGINE": "orm", "URL": None}}
    configure(**stores[request.param])
    clock.advance(600)
    output("vtrr_reclaim")
    assert (queue.depth().ready, records(), has_orphans(queue)) == (0, 4, True)
    return tasks, batch


def has_orphans(queue):
    return "--orphaned" in output("vtrr_stats") + str(check_health([queue]))


def test_vtrr_reclaim_restores_orphaned_jobs(moved, configure):
    tasks, batch = moved
    assert "Restored 4 orphaned jobs" in output("vtrr_reclaim", "--orphaned")
    run_jobs(tasks.queue)
    assert (sorted(tasks.ran), tasks.calls) == (list("ABC"), [summary(batch, completed=1)])
    assert (ready(tasks.queue, "paused"), has_orphans(tasks.queue)) == (["P"], False)
    assert "Restored 0 orphaned jobs" in output("vtrr_reclaim", "--orphaned")
    assert configure().lease(10) == []  # The old Redis must not run them again.


@pytest.mark.parametrize("loss", ["flush", "move"])
def test_an_ambiguous_rate_of_an_earlier_release_is_restored(configure, server, clock, loss):
    queue = configure()
    queue.set_partition("a", rate=stored_rate("10.000/d"))
    put(queue, "AB")
    output("vtrr_reclaim")
    if loss == "flush":
        flush(server)
    else:
        configure(URL=server.url(1))
    clock.advance(600)
    output("vtrr_reclaim")
    output("vtrr_reclaim", "--orphaned")
    clock.advance(61)
    assert [job.args for job in queue.lease(2)] == [["A"]]
    assert "rate 10.000/d" in output("vtrr_share", "--partition=a")


def test_vtrr_purge_deletes_orphaned_jobs(moved):
    tasks, batch = moved
    assert "4 " in output("vtrr_purge", "--orphaned", "--no-input")
    assert not has_orphans(tasks.queue)
    put(tasks.queue, "D", lock="x", ordered=True)
    run_jobs(tasks.queue)
    tasks.queue.archive()
    assert (tasks.ran, tasks.calls, records()) == (["D"], [summary(batch, cancelled=1)], 0)


def test_a_new_address_of_the_same_redis_has_no_orphans(configure, server, caplog):
    put(configure(), "A")
    configure().reclaim()
    queue = configure(URL=f"unix://{server.socket}")
    put(queue, "B")
    assert "Restored 0 orphaned jobs" in output("vtrr_reclaim", "--orphaned")
    assert restores(caplog) == []
    flush(server)
    queue.reclaim()
    assert drain(queue) == ["A", "B"]
