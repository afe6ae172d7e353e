"""The statistics of each task, and the counts that estimates use."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.db import connections

from tests.contract.jobs import put
from tests.queues.stats.jobs import LEASE_SECONDS, end, lease
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.models import PartitionSample, TaskSample, TaskTotals
from vtrr_django.queues.stats import breakdowns, counts
from vtrr_django.queues.stats.counts import OTHER_TASKS
from vtrr_django.queues.stats.pruning import trim

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue()


def record(queue, *names, kind=OutcomeKind.ACK):
    jobs = [lease(task_name=name) for name in names]
    queue.recorder.leased(jobs, "w", LEASE_SECONDS)
    queue.recorder.finished([end(job, kind, 1.0) for job in jobs], [True] * len(jobs))


def attempts(queue, *past):
    return {name: task.attempts for name, task in queue.figures.tasks(*past).items()}


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_outcomes_are_counted_by_task_and_tenant(store, make_queue):
    queue = make_queue(MAX_TIMEOUTS=1, COMPLETED_RETENTION=0)
    for _ in range(2):  # The second round updates the rows.
        for name in ("scan", "scan", "Scan", "scan", "unknown", "crash"):
            put(queue.engine, "acme", task_name=name)
        done, retried, other, failed, snoozed, _ = queue.lease(6, "w")
        assert queue.ack(done, runtime=1.0)
        assert queue.retry(retried, 3600, runtime=2.0)
        assert queue.ack(other, runtime=30.0)
        assert queue.fail(failed, "no", runtime=4.0)
        assert queue.snooze(snoozed, 3600)
        store.lapse(queue.name, "w")
        assert queue.reclaim() == 1
        queue.recorder.restore(queue.recorder.take())  # As after an outage.
        queue.measure()

    for tasks in (queue.figures.tasks(), queue.figures.tasks(None)):
        assert {
            name: (task.completed, task.failed, task.retried, task.runs.count, task.runs.total)
            for name, task in tasks.items()
        } == {"scan": (2, 2, 2, 6, 14.0), "Scan": (2, 0, 0, 2, 60.0), "crash": (0, 2, 0, 0, 0.0)}
    tenants, finishes, _ = queue.figures.activity()
    assert tenants["acme"].retried == 2
    slots = ",".join(text for _, text in finishes["acme"].samples).split(",")
    assert sum(int(jobs or 0) for jobs in slots) == 8
    assert finishes["acme"].seconds_per_job == tenants["acme"].worker_seconds / 8


def test_a_job_that_hands_over_to_its_retry_counts_as_a_retry(queue):
    put(queue.engine, "acme", task_name="scan")
    [job] = queue.lease()
    assert queue.finish([replace(end(job), retried=True, error_class="Busy")]) == [True]
    queue.measure()
    task = queue.figures.tasks()["scan"]
    assert (task.completed, task.retried, queue.find(job.id).status) == (0, 1, "completed")
    assert [one.error_class for one in queue.figures.attempts(job.id)] == ["Busy"]


def test_the_number_of_tasks_is_limited(queue, monkeypatch):
    for module in (counts, breakdowns):
        monkeypatch.setattr(module, "MAX_TASKS", 2)
    record(queue, "a", "b", "c", "a")
    assert queue.recorder._counted.tasks.keys() == {"a", "b", OTHER_TASKS}
    queue.measure()
    record(queue, "d", "b")
    queue.measure()
    assert attempts(queue) == attempts(queue, None) == {"a": 2, "b": 2, OTHER_TASKS: 2}


@pytest.mark.stores("postgres")
def test_a_corrupt_name_does_not_block_the_statistics(queue):
    record(queue, "", "a\0b", "x" * 256, "größe")
    queue.measure()
    assert attempts(queue) == {OTHER_TASKS: 3, "größe": 1}


def test_totals_outlive_samples_until_a_task_is_retired(queue):
    record(queue, "recent", "monthly", "retired")
    queue.measure()
    for name, days in (("monthly", 31), ("retired", 41)):
        for model in (TaskSample, TaskTotals):
            row = model.objects.get(task_name=name)
            row.at -= timedelta(days=days)
            row.save()
    assert attempts(queue) == {"recent": 1}
    queue.figures.store.transact(lambda cursor: trim(cursor, queue.name))
    assert attempts(queue, None) == {"recent": 1, "monthly": 1}
    assert TaskSample.objects.get().task_name == "recent"


@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_older_workers_can_still_save_samples(queue):
    with connections[queue.config.database].cursor() as cursor:
        cursor.execute(
            f"INSERT INTO {PartitionSample._meta.db_table} (queue, at, partition_key, leases, "
            "completed, failed, worker_seconds, waits) VALUES (%s, %s, 'acme', 1, 1, 0, 0, '')",
            [queue.name, queue.figures.store.now() // 300_000_000 * 300_000_000],
        )
    record(queue, "scan", kind=OutcomeKind.RETRY)
    queue.measure()
    tenant = queue.figures.tenants()["acme"]
    assert (tenant.completed, tenant.retried) == (1, 1)
