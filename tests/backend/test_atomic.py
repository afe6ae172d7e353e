"""``atomic=True``: a job's writes and its completion are one transaction."""

import random
import sqlite3
import threading
import time
from contextlib import contextmanager

import pytest
from django.db import connections, transaction

from tests.backend import tasks
from tests.backend.helpers import on, work
from tests.contract.stores import SQL_STORES
from tests.errors import invalid
from tests.races.waiting import until
from vtrr_django import Snooze
from vtrr_django.connections import DjangoHooks
from vtrr_django.models import CompletedJob, QueueTotals
from vtrr_django.signals import job_finished, job_started
from vtrr_django.testing import isolate_queues, run_jobs

pytestmark = pytest.mark.stores(*SQL_STORES)


@pytest.fixture
def counter(store):
    """A function that reads the row that ``increment_counter()`` changes."""
    rows = QueueTotals.objects.using(store.history_alias)
    rows.create(queue="counter")
    return lambda: rows.get(queue="counter").leases


def test_only_the_writes_of_a_completed_job_are_kept(store, queue, counter):
    task = on(queue, tasks.increment, atomic=True)
    completed, failed = task.enqueue(store.alias), task.enqueue(store.alias, "raise")
    summary = work(queue, completed, failed)
    assert (completed.status, failed.status, counter()) == ("SUCCESSFUL", "FAILED", 1)
    assert (summary.succeeded, summary.failed, summary.lost) == (1, 1, 0)
    assert queue.figures.totals().counts["completed"] == 1


@pytest.mark.extended
@pytest.mark.stores("sqlite")
@pytest.mark.parametrize("how", ["snooze", "retry", "invalid result"])
def test_other_outcomes_roll_back_too(store, queue, counter, how):
    @queue.task(atomic=True, store_result=True)
    async def write(self):
        await QueueTotals.objects.aupdate(leases=1)
        if how == "snooze":
            raise Snooze(60)
        return self.retry(throw=False) if how == "retry" else {"a set"}

    write.enqueue(partition_key="a")
    summary = work(queue)
    assert (summary.jobs, summary.succeeded, counter()) == (1, 0, 0)


@pytest.mark.stores("sqlite", "postgres")
@pytest.mark.parametrize("cause", ["open block", "scope"])
def test_a_job_whose_transaction_is_not_committed_fails(store, queue, counter, settings, cause):
    @contextmanager
    def rolls_back(key):
        with transaction.atomic(using=store.alias):
            yield
            transaction.set_rollback(True, using=store.alias)

    @queue.task(atomic=True)
    def write(self):
        tasks.increment_counter(store.alias)
        if cause == "open block":
            transaction.atomic(using=store.alias).__enter__()

    if cause == "scope":
        settings.VTRR = settings.VTRR | {"TENANT_SCOPE": rolls_back}
    job_id = write.enqueue(partition_key="a")
    work(queue)
    assert (queue.find(job_id).status, counter()) == ("failed", 0)


@pytest.mark.stores("sqlite")
def test_waiting_for_sqlites_lock_uses_no_retry(store, queue, counter, request):
    other = sqlite3.connect(connections["default"].settings_dict["NAME"], check_same_thread=False)
    request.addfinalizer(other.close)

    def lock(**_):
        job_started.disconnect(lock)
        connections["default"].cursor().execute("PRAGMA busy_timeout = 1")
        other.execute("BEGIN IMMEDIATE")

    class Unlock(DjangoHooks):
        def after_job(self):
            other.rollback()

    job_started.connect(lock)
    on(queue, tasks.increment, atomic=True).enqueue(store.alias)
    summary = queue.worker(hooks=Unlock()).run_burst()
    assert (summary.snoozed, summary.succeeded, counter()) == (1, 1, 1)


@pytest.mark.stores("postgres", "mariadb")  # On SQLite, the job's lock prevents a reclaim.
def test_a_job_that_lost_its_lease_writes_nothing(store, queue, counter):
    def reclaim():
        store.advance(queue.name, 3600)
        queue.reclaim()
        connections.close_all()

    @queue.task(atomic=True)
    def write(self):
        tasks.increment_counter(store.alias)
        if not self.request.vtrr_timeouts:
            thread = threading.Thread(target=reclaim)
            thread.start()
            thread.join()

    write.enqueue(partition_key="a")
    summary = work(queue)
    assert (summary.lost, summary.succeeded, counter()) == (1, 1, 1)


def test_the_commit_frees_the_tenants_slot_and_comes_before_callbacks(store, make_queue, request):
    queue, seen = make_queue(PARTITION_LIMIT=1), []

    def receiver(status, **_):
        seen.append((status, connections[store.alias].in_atomic_block))

    def callback():
        seen.append(("callback", queue.partitions()[0].candidate if queue.depth().ready else None))
        raise RuntimeError("The job is completed anyway.")

    job_finished.connect(receiver)
    request.addfinalizer(lambda: job_finished.disconnect(receiver))
    task = queue.task(atomic=True)(lambda self: transaction.on_commit(callback, store.alias))
    task.queue("a", [{}, {}])
    summary = work(queue)
    assert (summary.succeeded, summary.jobs) == (2, 2)
    done = ("completed", False)
    assert seen == [done, ("callback", True), done, ("callback", None)]


@pytest.mark.stores("sqlite")
def test_run_jobs_in_a_test_transaction(store, queue, counter):
    with transaction.atomic():
        for then in ("return", "raise"):
            on(queue, tasks.increment, atomic=True).enqueue(store.alias, then)
        summary = run_jobs(queue)
        assert (summary.succeeded, summary.failed, summary.lost, counter()) == (1, 1, 0, 1)


@pytest.mark.stores("redis")
def test_only_database_queues_are_accepted(queue):
    with invalid("atomic"):
        on(queue, tasks.echo, atomic=True).enqueue()
    task = queue.task(atomic=True)(lambda self: tasks.calls.append("ran"))
    with invalid("atomic"):
        task.enqueue(partition_key="a")
    queue.put_all([{"task": task.name}])
    assert (work(queue).failed, tasks.calls) == (1, [])


@pytest.mark.stores("sqlite")
def test_isolation_does_not_hide_a_redis_queue(queue, settings):
    settings.VTRR = {"QUEUES": {queue.name: {"ENGINE": "redis", "URL": "redis://127.0.0.1:1"}}}
    with isolate_queues(), invalid("atomic"):
        on(queue, tasks.echo, atomic=True).enqueue()


def serve(part):
    part.queue.worker(poll_interval=0.02, backoff_interval=0.02, concurrency=2).run()


@pytest.mark.slow
def test_increments_happen_exactly_once_through_kills(
    store, make_queue, make_process_group, counter, tmp_path
):
    jobs, kills = 5000, 100
    queue = make_queue(
        LEASE_SECONDS=1, RECLAIM_INTERVAL=0.2, MAX_TIMEOUTS=None, COMPLETED_RETENTION=None
    )
    group, rng = make_process_group(queue), random.Random(1)
    with transaction.atomic(using=store.alias):
        for number in range(jobs):
            task = on(queue, tasks.increment, atomic=True, partition_key=number % 7)
            task.enqueue(store.alias, journal=str(tmp_path))
    for _ in range(kills):
        worker = group.start(f"{__name__}:serve")
        until((tmp_path / str(worker.pid)).exists, "the worker to be in a job")
        time.sleep(rng.uniform(0, 0.03))  # Spread the kills over all steps of a job.
        group.kill(worker)
    for _ in range(2):
        group.start(f"{__name__}:serve")
    completed = CompletedJob.objects.using(store.alias)
    for goal in range(500, jobs + 1, 500):  # The deadline detects a stall, not a slow machine.
        until(lambda goal=goal: completed.count() >= goal, f"{goal} completed jobs")
    until(lambda: not (queue.depth().ready or queue.depth().leased), "all jobs to finish")
    assert (counter(), completed.count()) == (jobs, jobs)
    assert completed.filter(timeouts__gt=0).exists()
