"""Django's tasks under ``vtrr_worker``: outcomes, attempts, order and signals."""

import logging
import sys

import pytest
from django.core.exceptions import SuspiciousOperation
from django.utils import timezone

from tests.backend import tasks
from tests.backend.helpers import get_result, on, work
from tests.backend.tasks import framework
from tests.contract.stores import STORES
from tests.queues.batches.helpers import summary
from tests.races.waiting import until
from tests.steps.test_state import run_slice
from vtrr_django import Discard, JobStopped, SoftTimeLimitExceeded, ValidationError
from vtrr_django.backend import FairBackend
from vtrr_django.models import Job

pytestmark = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
sqlite = pytest.mark.stores("sqlite")
RETRY_TWICE = {"max_retries": 2, "base_delay": 0, "jitter": False}


@pytest.mark.stores(*STORES)
def test_a_successful_task(queue):
    result = on(queue, tasks.describe, partition_key="acme").enqueue()
    enqueued_at = result.enqueued_at
    work(queue, result)
    assert (result.status, result.worker_ids, result.errors) == ("SUCCESSFUL", ["me"], [])
    assert result.return_value == {
        "id": result.id,
        "status": "RUNNING",
        "worker_ids": ["me"],
        "errors": 0,
        "started_at": result.started_at.isoformat(),
        "tenant": "acme",
    }
    assert enqueued_at == result.enqueued_at <= result.started_at == result.last_attempted_at
    assert result.started_at <= result.finished_at <= timezone.now()


def test_a_failed_task(queue):
    result = on(queue, tasks.misbehave).enqueue("raise")
    work(queue, result)
    [error] = result.errors
    assert (result.status, result.attempts, error.exception_class) == ("FAILED", 1, ValueError)
    assert error.traceback.endswith("ValueError: no such invoice\n")
    assert "/vtrr_django/" not in error.traceback
    assert result.enqueued_at <= result.started_at <= result.finished_at
    with pytest.raises(ValueError, match="Task failed"):
        _ = result.return_value
    assert queue.requeue() == [result.id]
    result.refresh()
    assert (result.status, result.attempts, result.errors) == ("READY", 0, [])


@pytest.mark.extended
@sqlite
@pytest.mark.parametrize(
    ("how", "error_class", "text"),
    [
        ("exit", SystemExit, "time to go"),
        ("async exit", SystemExit, "time to go"),
        ("set", TypeError, "Unsupported type"),
        ("nan", ValidationError, "finite"),
        ("key", ValidationError, "keys"),
        ("large", ValidationError, "MAX_RESULT_BYTES"),
        ("discard", Discard, "not wanted"),
    ],
)
def test_failures_that_are_not_retried(make_queue, how, error_class, text):
    queue = make_queue(RETRY=RETRY_TWICE, MAX_RESULT_BYTES=200)
    task, args = (tasks.async_exit, []) if how == "async exit" else (tasks.misbehave, [how])
    result = on(queue, task).enqueue(*args)
    work(queue, result)
    [error] = result.errors
    assert (result.status, error.exception_class) == ("FAILED", error_class)
    assert text in error.traceback


@sqlite
def test_a_keyboard_interrupt_is_a_crash_and_a_snooze_is_no_attempt(queue):
    crashed, snoozed = (on(queue, tasks.misbehave).enqueue(how) for how in ("interrupt", "snooze"))
    work(queue, crashed, snoozed)
    assert (crashed.status, crashed.attempts) == ("RUNNING", 1)
    assert (snoozed.status, snoozed.attempts, snoozed.errors) == ("READY", 0, [])


def test_the_queues_retries_apply(make_queue):
    queue = make_queue(RETRY=RETRY_TWICE)
    recovers, fails = (on(queue, tasks.describe).enqueue(fail_until=n) for n in (2, 3))
    work(queue, recovers, fails)
    assert (recovers.return_value["worker_ids"], recovers.return_value["errors"]) == (["me"] * 3, 2)
    assert recovers.return_value["started_at"] == recovers.started_at.isoformat()
    assert recovers.started_at < recovers.last_attempted_at
    assert (recovers.attempts, len(recovers.errors), fails.attempts) == (3, 2, 3)
    messages = [error.traceback.splitlines()[-1] for error in fails.errors]
    assert messages == [f"ValueError: attempt {n}" for n in (1, 2, 3)]


@sqlite
def test_the_queues_time_limit_pause_and_shares_apply(make_queue):
    queue = make_queue(RETRY=None, SOFT_TIME_LIMIT=0.3, SHARES={"gold": 3})
    queue.pause("paused")
    for key in ("paused", "gold", "free") * 4:
        on(queue, tasks.echo, partition_key=key).enqueue(key)
    slow = on(queue, tasks.misbehave).enqueue("loop")
    work(queue, slow)
    assert slow.errors[0].exception_class is SoftTimeLimitExceeded
    assert (len(tasks.calls), tasks.calls[:6].count(("gold",))) == (8, 4)


def serve(part, worker_id):
    part.queue.worker(worker_id=worker_id).run_burst()


@pytest.mark.extended
@pytest.mark.parametrize("kills", [1, 2])
def test_a_killed_worker_is_an_attempt(store, make_queue, make_process_group, connect, kills):
    finished = []
    connect("task_finished", lambda task_result, **_: finished.append(task_result.status))
    queue = make_queue(MAX_TIMEOUTS=2)
    result = on(queue, tasks.describe).enqueue(kill_until=kills)
    group = make_process_group(queue)
    for name in ["first", "second"][:kills]:
        process = group.start(f"{__name__}:serve", worker_id=name)
        until(lambda process=process: group.check() or process.exitcode, "the worker to die")
        result.refresh()
        assert (result.status, result.worker_ids[-1]) == ("RUNNING", name)
        store.advance(queue.name, 3600)
        assert queue.reclaim() == 1
    work(queue, result, worker_id="second")
    assert finished == [result.status]
    assert result.worker_ids == ["first", "second"]
    if kills == 1:
        assert (result.return_value["worker_ids"], result.errors) == (["first", "second"], [])
    else:
        assert [error.exception_class for error in result.errors] == [TimeoutError]
        assert "second" in queue.find(result.id).reason


@sqlite
@pytest.mark.parametrize(
    ("path", "refused"),
    [("tests.backend.tasks.undecorated", True), ("tests.backend.tasks.gone", False)],
)
def test_a_path_that_is_not_a_task_is_never_called(queue, path, refused):
    result = on(queue, tasks.echo).enqueue()
    Job.objects.update(task_name=path)
    work(queue)
    # A missing task may be part of a deployment that has not reached this worker.
    assert (queue.find(result.id).status, tasks.calls) == ("failed" if refused else "waiting", [])
    with pytest.raises(SuspiciousOperation if refused else ImportError):
        result.refresh()


@sqlite
def test_other_jobs_cannot_name_a_django_task(queue):
    queue.put_all([{"task": tasks.echo.module_path}])
    assert (work(queue).snoozed, tasks.calls) == (1, [])


def test_signals(make_queue, connect):
    queue, sent = make_queue(RETRY=RETRY_TWICE | {"max_retries": 1}), []

    def receiver(sender, task_result, **_):
        stored = get_result(task_result.id)
        assert (sender, stored.attempts) == (FairBackend, task_result.attempts)
        assert (stored.errors, stored._return_value) == (
            task_result.errors,
            task_result._return_value,
        )
        sent.append((task_result.status, stored.status, sys.exc_info()[0]))

    connect("task_started", receiver)
    connect("task_finished", receiver)
    started = ("RUNNING", "RUNNING", None)
    on(queue, tasks.echo).enqueue()
    assert work(queue).succeeded == 1
    assert sent == [started, ("SUCCESSFUL", "SUCCESSFUL", None)]
    sent.clear()
    on(queue, tasks.misbehave).enqueue("raise")
    summary = work(queue)
    assert sent == [started, started, ("FAILED", "FAILED", ValueError)]
    assert (summary.retried, summary.failed, summary.lost) == (1, 1, 0)


@sqlite
@pytest.mark.parametrize("name", ["task_enqueued", "task_started", "task_finished"])
def test_a_failing_receiver_changes_nothing(queue, connect, name):
    def receiver(**_):
        raise SystemExit if name == "task_finished" else RuntimeError

    connect(name, receiver)
    result = on(queue, tasks.echo).enqueue(1)
    work(queue, result)
    assert (result.return_value, result.errors, result.attempts) == ([[1], {}], [], 1)


@sqlite
def test_django_logs_each_step(queue, caplog):
    caplog.set_level(logging.DEBUG, framework.package)
    on(queue, tasks.misbehave).enqueue("raise")
    work(queue)
    records = [record for record in caplog.records if record.name == framework.package]
    assert [record.levelname for record in records] == ["DEBUG", "INFO", "ERROR"]
    assert records[-1].exc_info[0] is ValueError


@pytest.mark.extended
@pytest.mark.stores("mariadb")
def test_task_finished_reports_a_result_that_the_store_rejected(queue, connect, monkeypatch):
    monkeypatch.setattr("vtrr_django.db.limits.packet_limit", lambda connection: 2**20)
    statuses = []
    connect("task_finished", lambda task_result, **_: statuses.append(task_result.status))
    result = on(queue, tasks.echo).enqueue("x" * 2**19)
    work(queue, result)
    assert statuses == [result.status] == ["FAILED"]


def test_djangos_tasks_are_members_and_callbacks_and_can_be_stopped(queue, caplog):
    with queue.batch(then=on(queue, tasks.echo), partition_key="acme") as batch:
        results = [on(queue, task).enqueue() for task in (tasks.describe, tasks.report)]
    work(queue, *results)
    assert results[0].return_value["tenant"] == "acme"
    assert (results[1].status, results[1].errors[-1].exception_class) == ("FAILED", JobStopped)
    assert queue.find(results[1].id).progress.done == 2
    assert "ERROR" not in {record.levelname for record in caplog.records}
    expected = summary(batch.id, completed=1, failed=1, outcome="cancelled")
    assert get_result(batch.id).return_value == [[expected], {}]


def test_stopping_a_task_that_has_yielded_sends_task_finished(queue, connect, caplog):
    finished = []
    connect("task_finished", lambda task_result, **_: finished.append(task_result.status))
    result = on(queue, tasks.resumable).enqueue()
    run_slice(queue)
    queue.stop(result.id)
    assert finished == ["FAILED"]
    assert [one.levelname for one in caplog.records if "FAILED" in one.getMessage()] == ["WARNING"]


@sqlite
def test_discard_logs_its_reason_without_a_traceback(queue, caplog):
    result = on(queue, tasks.misbehave).enqueue("discard")
    work(queue, result)
    assert "not wanted" in caplog.text
    assert "Traceback" not in caplog.text
    assert "Traceback" in result.errors[0].traceback
