"""Progress and stopping."""

import asyncio
import threading
import time
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from decimal import Decimal
from fractions import Fraction
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.db import transaction

from tests.contract.stores import every_store, one_sql_store
from tests.errors import invalid
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.worker.fakes import Running
from vtrr_django import JobStopped, RetryPolicy, Snooze, StoreUnavailable, current_job
from vtrr_django.domain.job.progress import Report
from vtrr_django.execution.monitor import MAX_AGE
from vtrr_django.models import JobProgress, QueueTotals, StopRequest
from vtrr_django.testing import run_jobs

pytestmark = [
    pytest.mark.stores("sqlite"),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]

AT_ONCE = RetryPolicy(base_delay=0, jitter=False)


@pytest.fixture(autouse=True)
def _frequent_saves(monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.monitor.INTERVAL", 0.01)


@contextmanager
def working(queue, **options):
    run = Running(queue.worker(poll_interval=0.01, backoff_interval=0.01, **options))
    try:
        yield
    finally:
        run.worker.stop()
        run.end()


def enqueue(queue, function, **options):
    return queue.task(name="task", **options)(function).enqueue(partition_key="a")


def shown(queue, job_id):
    progress = queue.find(job_id).progress
    return progress and (progress.done, progress.total, progress.text)


def report(job, done):
    return Report(job.id, job.token, job.enqueued_at, job.partition_key, (done, None, ""))


def stop_elsewhere(queue, job_id):
    """Stop a job as another process would, which cannot reach this one's workers."""
    with mock.patch("vtrr_django.engines.shared.running_jobs.LISTENERS", {}):
        assert queue.stop(job_id) == "requested"


@every_store
def test_progress_is_visible_outside_the_jobs_transaction_until_it_is_stopped(store, make_queue):
    queue = make_queue(RETRY=AT_ONCE)

    def work(self):
        alias = store.history_alias  # On SQLite, a transaction would block all other writes.
        with nullcontext() if alias == "default" else transaction.atomic(using=alias):
            until(lambda: self.progress(3, 10, "Reading"), "JobStopped")

    job_id = enqueue(queue, work)
    assert (shown(queue, job_id), queue.find(job_id).stop_requested) == (None, False)
    with working(queue):
        assert until(lambda: shown(queue, job_id), "progress") == (3, 10, "Reading")
        stop_elsewhere(queue, job_id)
        until(lambda: queue.find(job_id).status == "failed", "the job to stop")
    job = async_to_sync(queue.afind)(job_id)
    assert (job.stop_requested, job.stopped, job.delivery_count) == (True, True, 0)
    assert (job.error_class, job.progress.percent) == ("vtrr_django.exceptions.JobStopped", 30)
    assert queue.stop(job_id) is None


@pytest.mark.parametrize(
    ("given", "saved"),
    [
        ((7,), (7, None, "")),
        ((Decimal("0.5"), Fraction(3, 1), None), (0.5, 3, "")),
        ((0, 0, "\0\ud800😀" + "x" * 300), (0, 0, "��😀" + "x" * 197)),
    ],
)
@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_the_last_progress_is_saved_even_from_the_jobs_own_thread(make_queue, given, saved):
    def work(self):
        self.progress(1, 2, "earlier")
        thread = threading.Thread(target=current_job().progress, args=given)
        thread.start()
        thread.join()

    job_id = enqueue(queue := make_queue(), work, atomic=True)
    assert run_jobs(queue).succeeded == 1
    assert repr(shown(queue, job_id)) == repr(saved)


def test_invalid_amounts_are_rejected_but_update_state_never_raises(make_queue):
    queue = make_queue()

    def work(self):
        for bad in (-1, float("nan"), "3", None, 10**400):
            with invalid("done"):
                self.progress(bad)
        with invalid("total"):
            self.progress(1, "many")
        queue.stop(self.request.id)
        self.update_state(state="PROGRESS", meta={"current": 2, "total": 4, "status": "Half"})
        for meta in (None, "text", {"percent": 5}, {"current": "a.pdf"}):
            self.update_state(None, "PROGRESS", meta)
        self.update_state("another task", meta={"current": 9})

    job_id = enqueue(queue, work)
    run_jobs(queue)
    assert (queue.find(job_id).status, shown(queue, job_id)) == ("completed", (2, 4, "Half"))
    assert queue.task(name="direct")(lambda self: (self.progress(1), self.stopping))() == (
        None,
        False,
    )


@every_store
def test_a_worker_that_lost_its_lease_saves_nothing(store, make_queue):
    queue = make_queue()
    job_id, other_id = (enqueue(queue, lambda self: None) for _ in range(2))
    [lost], [other] = queue.lease(1, "frozen"), queue.lease(1)
    queue.source.save_progress([report(lost, 1)])
    store.lapse(queue.name, "frozen")
    queue.reclaim()
    queue.source.save_progress([report(lost, 2), report(other, 2)])
    assert (shown(queue, job_id)[0], shown(queue, other_id)[0]) == (1, 2)
    [current] = queue.lease(1)
    queue.source.save_progress([report(current, 3), report(lost, 4)])
    queue.source.save_progress([report(lost, 5)])
    assert shown(queue, job_id)[0] == 3


def test_an_outage_while_saving_progress_does_not_affect_the_job(make_queue, caplog):
    enqueue(queue := make_queue(), lambda self: self.progress(1))
    with mock.patch.object(queue.source, "save_progress", side_effect=StoreUnavailable("down")):
        assert run_jobs(queue).succeeded == 1
    assert "Saving progress" in caplog.text


def _swallow(self):
    with suppress(Exception):
        self.progress(1)


@pytest.mark.parametrize(
    ("react", "status"),
    [
        (lambda self: self.stopping, "failed"),
        (_swallow, "failed"),
        (lambda self: 1 / 0, "failed"),
        (lambda self: self.retry(countdown=0, throw=False), "failed"),
        (mock.Mock(side_effect=Snooze(60)), "failed"),
        (lambda self: None, "completed"),
    ],
)
def test_a_stopped_job_is_rolled_back_and_not_retried(make_queue, react, status):
    queue = make_queue(RETRY=AT_ONCE)

    def work(self):
        QueueTotals.objects.create(queue="written")
        queue.source.running_jobs()._stop(self.request.id)  # stop() would wait for the commit.
        react(self)

    job_id = enqueue(queue, work, atomic=True)
    assert run_jobs(queue).jobs == 1
    job = queue.find(job_id)
    assert (job.status, job.stopped) == (status, status == "failed")
    assert QueueTotals.objects.filter(queue="written").exists() == (status == "completed")


@every_store
def test_a_request_reaches_the_next_lease_but_not_a_requeued_job(store, make_queue):
    queue, ran = make_queue(), []
    for interrupt in (queue.retry, queue.release, lambda job: store.lapse(queue.name, "w")):
        job_id = enqueue(queue, lambda self: ran.append(self.stopping))
        [job] = queue.lease(1, "w")
        queue.source.save_progress([report(job, 1)])
        with transaction.atomic(using=store.history_alias):
            assert queue.stop(job_id) == "requested"
            assert not queue.find(job_id).stop_requested
        assert (queue.find(job_id).stop_requested, queue.find(job_id).stopped) == (True, False)
        assert interrupt(job)
        run_jobs(queue)
        assert (ran, queue.find(job_id).stopped) == ([], True)
    assert queue.requeue(job_id)
    assert (shown(queue, job_id), queue.find(job_id).stop_requested) == (None, False)
    with working(queue):
        until(lambda: queue.find(job_id).status == "completed", "the requeued job")
    assert ran == [False]


@pytest.mark.extended
def test_the_first_check_sees_an_earlier_request(make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.monitor.MAX_WAIT", WAIT_TIMEOUT)
    queue, seen = make_queue(RECLAIM_INTERVAL=3600), []

    def work(self):
        stop_elsewhere(queue, self.request.id)
        time.sleep(MAX_AGE)
        seen.append(self.stopping)

    enqueue(queue, work)
    queue.worker(burst=True).run()
    assert seen == [True]


def test_a_job_whose_lease_ends_during_the_request_is_cancelled(make_queue):
    job_id = enqueue(queue := make_queue(), lambda self: None)
    [job], replace = queue.lease(1), queue.engine.replace_payload
    late = mock.patch.object(
        queue.engine, "replace_payload", lambda *a: queue.retry(job) and replace(*a)
    )
    with late:
        queue.stop(job_id)
    assert queue.find(job_id) is None


@pytest.mark.extended
@pytest.mark.parametrize("reports", [True, False])
def test_an_async_job_is_stopped_at_its_await_and_can_clean_up(make_queue, reports):
    queue, events = make_queue(RECLAIM_INTERVAL=3600 if reports else 0.1), []

    async def work(self):
        if reports:
            self.progress(0)
        events.append("started")
        try:
            async with asyncio.timeout(WAIT_TIMEOUT):
                await asyncio.sleep(WAIT_TIMEOUT)
        except JobStopped:
            await asyncio.sleep(0.1)
            events.append("cleaned up")

    job_id = enqueue(queue, work)
    with working(queue):
        until(lambda: events, "the job to start")
        stop_elsewhere(queue, job_id)
        until(lambda: queue.find(job_id).stopped, "the job to stop")
    assert events == ["started", "cleaned up"]


def test_a_worker_saves_no_progress_for_other_jobs_and_starts_no_thread(make_queue):
    names = []
    enqueue(queue := make_queue(), lambda self: names.extend(t.name for t in threading.enumerate()))
    assert queue.worker(burst=True).run().succeeded == 1
    assert f"vtrr-monitor-{queue.name}" not in names
    assert not JobProgress.objects.exists()


@one_sql_store
def test_rows_are_pruned_after_their_jobs_have_ended(store, make_queue):
    queue = make_queue()
    ids = [enqueue(queue, lambda self: None) for _ in range(3)]
    jobs = queue.lease(3)
    queue.source.save_progress([report(job, 1) for job in jobs])
    assert [queue.stop(job_id) for job_id in ids] == ["requested"] * 3
    assert all(map(queue.ack, jobs[1:]))
    rows = JobProgress.objects.using(store.history_alias)
    rows.filter(id__in=ids[:2]).update(updated_at=datetime(2020, 1, 1, tzinfo=UTC))
    queue.prune()
    assert sorted(rows.values_list("id", flat=True)) == [ids[0], ids[2]]
    assert [row.id for row in StopRequest.objects.using(store.history_alias)] == ids[:1]
