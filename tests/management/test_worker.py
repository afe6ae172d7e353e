"""``vtrr_worker``, mostly as a process of its own."""

from __future__ import annotations

import itertools
import json
import logging
import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.core.management import CommandError
from django.db import connection, transaction
from django.test import override_settings

from tests.app import tasks
from tests.management.faults import missing_table
from tests.management.manage import call, call_worker, run, run_burst, start_worker
from tests.management.output import error_of, line_with, numbers
from tests.management.project import counts, install, occupy
from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.models import Job, JobResult
from vtrr_django.worker import Worker, WorkerSummary

VTRR = {"QUEUES": {"default": {}, "mails": {}, "celery": {"CELERY_QUEUE": "c"}}}


@pytest.fixture
def files(tmp_path, transactional_db):
    """A folder for what jobs write."""
    folder = tmp_path / "files"
    folder.mkdir()
    return folder


def write(folder: Path, *names: str, partition: str = "acme") -> None:
    for name in names:
        tasks.write.enqueue(str(folder / name), partition_key=partition)


# -- a burst -----------------------------------------------------------------------------


def logged(err, level):
    return "\n".join(line for line in err.splitlines() if f" {level} " in line)


def test_a_burst_runs_the_waiting_jobs_and_reports_them(tmp_path, files):
    write(files, "a", "b", "c")
    failing = tasks.give_up.enqueue(partition_key="acme")
    ended = run_burst(tmp_path, "--verbosity=2", vtrr=VTRR)
    assert ended.status == 0, ended.err
    assert sorted(path.name for path in files.iterdir()) == ["a", "b", "c"]
    assert numbers(ended.out) == [4, 3, 1]
    assert tasks.get_stuck.name in logged(ended.err, "INFO")
    assert "as told" in line_with(logged(ended.err, "ERROR"), failing)
    assert logged(ended.err, "DEBUG").count(tasks.write.name) == 6  # Three starts and ends.
    warnings = logged(ended.err, "WARNING")
    assert "mails" in warnings  # This queue has no tasks.
    assert "default" in line_with(warnings, "defautl")  # tests.app.tasks misspells a queue.
    assert ended.err.count("vtrr.W005") == 1, "System checks run once."


# -- signals --------------------------------------------------------------------------------


@pytest.mark.extended
@pytest.mark.parametrize(
    ("processes", "options"),
    [
        (1, []),
        pytest.param(1, ["--shutdown-timeout=99999999999"], marks=pytest.mark.extended),
        pytest.param(2, ["--shutdown-timeout=99999999999"], marks=pytest.mark.extended),
    ],
)
def test_a_signal_lets_the_running_jobs_finish(files, processes, options):
    with call_worker(f"--processes={processes}", *options) as worker:
        occupy(worker, files, *"ab"[:processes])
        write(files, "not-begun")
        worker.signal(signal.SIGTERM)
        until(lambda: worker.err.count("is stopping") == processes, lambda: worker.err)
        (files / "go").touch()
        ended = worker.end()
    assert (ended.status, numbers(ended.out)) == (0, [processes] * 2), ended.err
    assert counts("completed", "ready", "claimed") == [processes, 1, 0]
    assert "Traceback" not in ended.err


@pytest.mark.extended
def test_a_second_signal_releases_the_job(tmp_path, files):
    with start_worker(tmp_path) as worker:
        occupy(worker, files, "began")
        worker.signal(signal.SIGINT)
        worker.wait_for("is stopping")
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 128 + signal.SIGTERM
    assert counts("ready", "claimed") == [1, 0]


# -- reload -----------------------------------------------------------------------------------


SAY = """
from pathlib import Path

@get_queue().task
def say(self, path):
    Path(path).write_text("before")
"""


def save_until(path: Path, condition: Callable[[], object]) -> None:
    """Save a file again and again: the reloader does not see what is older than itself."""
    times = itertools.count(time.time())

    def save_and_look() -> object:
        os.utime(path, (next(times),) * 2)
        return condition()

    until(save_and_look, "a reload")


@pytest.mark.slow
def test_a_code_change_restarts_the_worker_and_releases_the_running_job(tmp_path, files):
    began, go = files / "began", files / "go"
    # A file that is saved twice in a second has one cache.
    env = install(files, tasks=SAY) | {"PYTHONDONTWRITEBYTECODE": "1"}
    module = files / "own_app/tasks.py"
    with start_worker(tmp_path, "--reload", "--poll-interval=0.05", env=env) as worker:
        [first] = occupy(worker, files, began.name)
        began.unlink()
        lease = Job.objects.filter(claimed_by=Job.objects.get().claimed_by)
        module.write_text(module.read_text().replace("before", "after a change"))
        save_until(module, lambda: not lease.exists() or not worker.running)
        assert int(worker.wait_for_file(began)) != first, "another process"
        assert (get_queue().stats()["claimed"], Job.objects.get().timeouts) == (1, 0)
        go.touch()
        get_queue().put_all([{"task": "own_app.tasks.say", "args": [str(files / "said")]}])
        assert worker.wait_for_file(files / "said") == "after a change"
        worker.signal(signal.SIGINT)
        assert worker.end().status == 0


@pytest.mark.extended
def test_reloading_waits_until_a_typo_is_corrected(tmp_path, files):
    env = install(files, tasks=SAY, models="") | {"PYTHONDONTWRITEBYTECODE": "1"}
    models, new_module = files / "own_app/models.py", files / "own_app/fields.py"
    with start_worker(tmp_path, "--reload", env=env) as worker:
        worker.wait_for("started")
        new_module.write_text("class Field(:")
        models.write_text("import own_app.fields")
        save_until(models, lambda: "stopped" in worker.err)
        worker.wait_for("try again when a file changes")
        assert "SyntaxError" in worker.err
        new_module.write_text("class Field: pass")
        get_queue().put_all([{"task": "own_app.tasks.say", "args": [str(files / "said")]}])
        assert worker.wait_for_file(files / "said") == "before"
        worker.signal(signal.SIGINT)
        assert worker.end().status == 0


# -- which queues -----------------------------------------------------------------------------


@pytest.fixture
def workers(monkeypatch, transactional_db):
    """Collect the workers that the command creates instead of running them."""
    created = []
    monkeypatch.setattr(Worker, "run", lambda worker: created.append(worker) or WorkerSummary())
    return created


@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        ([], ["default", "mails"]),
        (["--queue", "mails", "celery", "--queue=mails"], ["mails", "celery"]),
    ],
)
def test_celery_queues_run_only_when_named(settings, workers, arguments, names):
    settings.VTRR = VTRR
    call("vtrr_worker", *arguments)
    assert [queue.name for queue in workers[0].sources] == names


@pytest.mark.parametrize("option", ["--burst", "--reload"])
def test_an_unknown_queue(monkeypatch, option):
    monkeypatch.delattr("django.utils.autoreload.get_child_arguments")  # It would restart pytest.
    with pytest.raises(CommandError, match=r"defualt.*default"):
        call("vtrr_worker", "--queue=defualt", option)


def test_celery_runs_them_all():
    vtrr = {"QUEUES": {"celery": {"CELERY_QUEUE": "c"}}}
    with override_settings(VTRR=vtrr), pytest.raises(CommandError, match="--queue"):
        call("vtrr_worker", "--burst")


def test_a_queue_of_make_fair_is_skipped_or_refused(hold_for):
    hold_for(get_queue("mails"))
    with override_settings(VTRR={"QUEUES": {"mails": {}}}):
        with pytest.raises(CommandError, match=r"Every configured queue.*make_fair"):
            call("vtrr_worker", "--burst")
        with pytest.raises(CommandError, match=r"'mails'.*make_fair.*-Q images"):
            call("vtrr_worker", "--burst", "--queue=mails")


# -- refusals ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["--concurrency=0"], "concurrency"),
        (["--worker-id="], "worker.id"),
        (["--reload", "--burst"], "--reload"),
        (["--reload", "--max-jobs=1"], "--reload"),
    ],
)
def test_invalid_options(arguments, why):
    with pytest.raises(CommandError, match=why):
        call("vtrr_worker", *arguments)


@pytest.mark.extended
@pytest.mark.parametrize("command", ["vtrr_worker", "vtrr_stats"])
def test_invalid_settings_are_reported_without_a_traceback(tmp_path, files, command):
    ended = run(tmp_path, command, vtrr={"QUEUES": {"default": {"LEASE_SECOND": 1}}})
    assert ended.status == 1
    assert "LEASE_SECONDS" in ended.err
    assert "Traceback" not in ended.err


@pytest.mark.extended
def test_tasks_are_checked_before_they_run(tmp_path, files):
    vtrr = {"QUEUES": {"default": {"HEARTBEAT": False}}}
    ended = run_burst(tmp_path, vtrr=vtrr)
    assert ended.status == 1
    assert "vtrr.E009" in line_with(ended.err, tasks.write.name)


def test_checks_can_be_skipped(shop, settings, workers):
    settings.VTRR = {"QUEUES": {"mails": {"HEARTBEAT": False}}}
    assert "vtrr.E009" in error_of("vtrr_worker", skip_checks=False)
    call("vtrr_worker", "--skip-checks")
    assert len(workers) == 1


@pytest.mark.stores("sqlite", "postgres")
@pytest.mark.parametrize(
    ("command", "model"), [("vtrr_worker", Job), ("vtrr_worker", JobResult), ("vtrr_stats", Job)]
)
def test_a_database_without_tables(store, make_queue, workers, command, model):
    make_queue()
    with missing_table(model, store.alias):
        assert f"migrate --database={store.alias}" in error_of(command)


@pytest.mark.extended
def test_a_database_without_tables_does_not_stop_other_queues(tmp_path, files):
    env = {"VTRR_TEST_FILES": json.dumps({"empty": str(tmp_path / "empty.sqlite3")})}
    env["VTRR_TEST_ROUTERS"] = "vtrr_django.routers.VTRRRouter"
    queues = {"first": {"DATABASE": "empty"}, "second": {"DATABASE": "empty"}, "third": {}}
    ended = run(tmp_path, "vtrr_reclaim", vtrr={"QUEUES": queues}, env=env)
    assert ended.status == 1
    assert numbers(line_with(ended.out, "third")) == [0]
    assert ended.err.count("migrate --database=empty") == 1
    assert "Traceback" not in ended.err


@pytest.mark.extended
@pytest.mark.service("postgres")
def test_an_unavailable_database_is_reported_without_a_traceback(tmp_path, files):
    databases = json.loads(os.environ["VTRR_TEST_DATABASES"]) | {"postgres": "no_such_database"}
    ended = run(
        tmp_path,
        "vtrr_stats",
        vtrr={"QUEUES": {"default": {"DATABASE": "postgres"}}},
        env={"VTRR_TEST_DATABASES": json.dumps(databases)},
    )
    assert ended.status == 1
    assert "postgres" in line_with(ended.err, "CommandError")
    assert "Traceback" not in ended.err


@pytest.mark.extended
@pytest.mark.service("postgres")
def test_a_worker_waits_for_an_unavailable_database(files):
    databases = json.loads(os.environ["VTRR_TEST_DATABASES"]) | {"postgres": "no_such_database"}
    with call_worker(
        vtrr={"QUEUES": {"default": {"DATABASE": "postgres"}}},
        env={"VTRR_TEST_DATABASES": json.dumps(databases)},
    ) as worker:
        until(lambda: "no_such_database" in logged(worker.err, "ERROR"), lambda: worker.err)
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 0


# -- in this process ----------------------------------------------------------------------------


def test_it_may_be_called_from_code(shop):
    handlers = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)
    shop.send.queue(partition_key="acme", tasks=[{}] * 3)

    assert numbers(call("vtrr_worker", "--max-jobs=2", queue=["mails"])) == [2, 2]

    assert connection.connection is None, "the worker's threads have their own"
    assert (signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT)) == handlers
    assert shop.mails.stats()["ready"] == 1


@pytest.mark.extended
def test_what_a_job_leaves_open_is_closed_before_it_is_acked(shop):
    @shop.uploads.task
    def leave_a_transaction_open(self: Any) -> None:
        transaction.atomic().__enter__()

    leave_a_transaction_open.enqueue(partition_key="acme")
    call("vtrr_worker", "--burst", queue=["uploads"])
    assert shop.uploads.stats()["completed"] == 1


@pytest.mark.parametrize(("poll", "backoff"), [(0.1, 2.0), (10.0, 10.0)])
def test_options_reach_the_worker(workers, poll, backoff):
    call("vtrr_worker", f"--poll-interval={poll}", "--concurrency=2", "--worker-id=me")
    [worker] = workers
    assert (worker.poll_interval, worker.backoff_interval) == (poll, backoff)
    assert (worker.concurrency, worker.worker_id) == (2, "me")


def test_the_summary_has_the_nonzero_counts(shop, monkeypatch):
    summary = WorkerSummary(jobs=1302, succeeded=1200, retried=100, lost=2, released=1)
    monkeypatch.setattr(Worker, "run", lambda worker: summary)
    assert sorted(numbers(call("vtrr_worker"))) == [1, 2, 100, 1200, 1302]
    assert call("vtrr_worker", verbosity=0) == ""


@pytest.mark.extended
@pytest.mark.parametrize(
    ("verbosity", "project_level", "project_handler", "shown"),
    [
        (0, "NOTSET", False, ["WARNING", "ERROR"]),
        (1, "NOTSET", False, ["INFO", "WARNING", "ERROR"]),
        (3, "NOTSET", False, ["DEBUG", "INFO", "WARNING", "ERROR"]),
        (1, "ERROR", False, ["ERROR"]),
        (1, "NOTSET", True, []),
    ],
)
def test_logging_follows_verbosity_unless_the_project_configures_it(
    shop, monkeypatch, caplog, capsys, verbosity, project_level, project_handler, shown
):
    logger, levels = logging.getLogger("vtrr_django"), ["DEBUG", "INFO", "WARNING", "ERROR"]

    def log_each_level(worker):
        for level in levels:
            logger.log(getattr(logging, level), "probe")
        return WorkerSummary()

    monkeypatch.setattr(Worker, "run", log_each_level)
    monkeypatch.setattr(logger, "propagate", project_handler)  # pytest has a root handler.
    caplog.set_level(project_level, logger.name)
    before = logger.level, list(logger.handlers)
    call("vtrr_worker", verbosity=verbosity)
    err = capsys.readouterr().err
    assert [level for level in levels if "probe" in logged(err, level)] == shown
    assert (logger.level, logger.handlers) == before
