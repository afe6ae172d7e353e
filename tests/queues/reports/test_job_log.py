"""What is logged about jobs, by whom, and how often."""

import logging
from typing import Any

import pytest

from vtrr_django import Discard, Queue, Snooze, signals
from vtrr_django.queues.reports import job_log
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")

EVERY_JOB = (signals.job_enqueued, signals.job_started, signals.job_finished)


@pytest.fixture
def queue(make_queue):
    return make_queue(MAX_TIMEOUTS=2, RETRY=None)


@pytest.fixture
def task(queue):
    @queue.task
    def work(self: Any, raises: str = "") -> None:
        if raises:
            raise {"discard": Discard("as told"), "snooze": Snooze(60)}[raises]

    return work


@pytest.fixture
def records(caplog):
    """All records, at DEBUG; the receivers of every job are connected."""
    with caplog.at_level(logging.DEBUG, logger="vtrr_django"):
        job_log.connect()
        yield caplog
    job_log.connect()


def logged(caplog):
    """Return the level and the job id of each record. Every message must name its job."""
    records = [record for record in caplog.records if record.name == "vtrr_django.jobs"]
    assert all(record.job_id in record.getMessage() for record in records)
    return [(record.levelname, record.job_id) for record in records]


def test_receivers_for_every_job_are_only_connected_at_debug_level(queue, caplog):
    assert not any(signal.has_listeners(queue) for signal in EVERY_JOB)
    with caplog.at_level(logging.DEBUG, logger="vtrr_django.jobs"):
        job_log.connect()
        job_log.connect()
        assert all(signal.has_listeners(queue) for signal in EVERY_JOB)
    job_log.connect()
    assert not any(signal.has_listeners(queue) for signal in EVERY_JOB)


def test_expired_leases(store, queue, task, caplog):
    job_id = task.enqueue(partition_key="acme")
    for _ in range(2):
        assert queue.lease()
        store.advance(queue.name, 3600)
        queue.reclaim()
    assert logged(caplog) == [("WARNING", job_id), ("ERROR", job_id)]
    assert all(task.name in text and "acme" in text for text in caplog.messages)
    assert "MAX_TIMEOUTS" in caplog.messages[1]
    record = caplog.records[0]
    told = {key: getattr(record, key) for key in ("queue", "job_id", "task_name", "partition_key")}
    assert told == {
        "queue": queue.name,
        "job_id": job_id,
        "task_name": task.name,
        "partition_key": "acme",
    }


def test_what_other_code_leases_and_ends(queue, task, records):
    done, dead, again, later, back = task.queue(partition_key="acme", tasks=[{}] * 5)
    jobs = queue.lease(5)
    queue.renew(jobs[1])
    records.clear()
    queue.ack(jobs[0])
    queue.fail(jobs[1], "broken")
    queue.retry(jobs[2], 5, reason="busy")
    queue.snooze(jobs[3], 6)
    queue.release(jobs[4])
    assert logged(records) == [
        ("DEBUG", done),
        ("WARNING", dead),
        ("INFO", again),
        ("INFO", later),
        ("DEBUG", back),
    ]
    assert all(task.name in text and "acme" in text for text in records.messages)
    # Logging filters rely on error_class to hide the text of exceptions.
    assert all(hasattr(record, "error_class") for record in records.records[1:3])
    assert "broken" in records.messages[1]
    assert "busy" in records.messages[2]
    assert all(record.queue == queue.name for record in records.records)


def test_what_a_worker_runs_is_said_once(queue, task, records):
    for raises in ("", "discard", "snooze"):
        job_id = task.enqueue(raises, partition_key="acme")
        records.clear()
        queue.worker(worker_id="me").run_burst()
        about = [r for r in records.records if getattr(r, "job_id", None) == job_id]
        assert [r.name for r in about if r.name == "vtrr_django.jobs"] == ["vtrr_django.jobs"]
        (started,) = (r for r in about if r.name == "vtrr_django.jobs")
        assert task.name in started.getMessage()
        assert started.worker_id == "me"
        assert len({r.getMessage() for r in about}) == len(about)


@pytest.mark.parametrize("run", [run_jobs, lambda queue: queue.worker().run_burst()])
def test_retries_and_failures_name_the_task_and_tenant(queue, caplog, run):
    @queue.task(max_retries=1)
    def flaky(self):
        self.retry(exc=KeyError("busy"), countdown=0)

    job_id = flaky.enqueue(partition_key="100%s acme")
    run(queue)
    records = [record for record in caplog.records if hasattr(record, "error_class")]
    assert [record.levelname for record in records] == ["WARNING", "ERROR"]
    for record in records:
        assert all(fact in record.getMessage() for fact in (job_id, flaky.name, "100%s acme"))


def test_a_job_that_another_process_leased(queue, task, records):
    job_id = task.enqueue(partition_key="acme")
    [job] = Queue(queue.name).lease()
    records.clear()
    queue.retry(job)
    assert logged(records) == [("INFO", job_id)]
    assert "None" not in records.messages[0]


def test_what_comes_in(queue, task, records):
    records.clear()
    first, second = task.queue(partition_key="Acme & Co", tasks=[{}, {}])
    assert logged(records) == [("DEBUG", first), ("DEBUG", second)]
    assert all(name in records.messages[0] for name in (task.name, queue.name, "Acme & Co"))


def test_payloads_are_never_said(queue, task, records):
    task.enqueue("", partition_key="acme")
    task.enqueue("secret", partition_key="acme")
    queue.worker().run_burst()
    jobs = [r for r in records.records if r.name == "vtrr_django.jobs"]
    assert jobs
    assert not any("secret" in str(vars(record)) for record in jobs)
