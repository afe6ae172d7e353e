"""The heartbeat file: written while the threads of a worker make progress, and only then."""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from tests.app import tasks
from tests.management.manage import start_worker
from tests.worker.fakes import (
    Hanging,
    MemorySource,
    Running,
    logged,
    running,
    tune,
    wait_until,
)
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable
from vtrr_django.worker import Worker, heartbeat_file
from vtrr_django.worker.executor import Executor
from vtrr_django.worker.heartbeat_file import HeartbeatFile, find_problem


@pytest.fixture
def path(tmp_path):
    return tmp_path / "heartbeat"


class Counted:
    """How often it was to be written, and was."""

    def __init__(self) -> None:
        self.beats = self.writes = 0

    def is_written(self) -> None:
        """Wait until it is written once more."""
        before = self.writes
        wait_until(lambda: self.writes > before, "a heartbeat")

    def is_left(self) -> bool:
        """Wait until it was due some more times, the first later than now; was it not written?"""
        beats, writes = self.beats, self.writes
        wait_until(lambda: self.beats > beats + 3, "the heartbeat to be due")
        return self.writes == writes


@pytest.fixture
def counted(monkeypatch):
    """Have it written, and threads found hanging, after a moment."""
    monkeypatch.setattr(heartbeat_file, "WRITE_INTERVAL", 0.01)
    monkeypatch.setattr(heartbeat_file, "HUNG_SECONDS", 0.1)
    counts = Counted()
    beat, write = HeartbeatFile.beat, HeartbeatFile._write

    def count_beat(self: HeartbeatFile, threads: Any) -> None:
        beat(self, threads)
        counts.beats += 1

    def count_write(self: HeartbeatFile) -> None:
        write(self)
        counts.writes += 1

    monkeypatch.setattr(HeartbeatFile, "beat", count_beat)
    monkeypatch.setattr(HeartbeatFile, "_write", count_write)
    return counts


# -- what is in it, and when -----------------------------------------------------------------


def test_it_says_when_and_who_and_goes_with_the_worker(path, counted):
    path.write_text("of an earlier run")
    with running([MemorySource()], heartbeat_file=path, worker_id="me and you") as worker:
        wait_until(lambda: counted.writes, "the first heartbeat")
        said, who = path.read_text().removesuffix("\n").split(" ", 1)
        assert who == "me and you"
        assert abs(time.time() - int(said)) < 60
        assert path.stat().st_mode & 0o777 == 0o644 & ~_umask()
        inode = path.stat().st_ino
        wait_until(lambda: path.stat().st_ino != inode, "it to be replaced")
        worker.worker.stop()
        worker.end()
    assert list(path.parent.iterdir()) == []


def test_a_link_is_followed(path, counted):
    link = path.with_name("link")
    link.symlink_to(path)
    with running([MemorySource()], heartbeat_file=str(link)):
        counted.is_written()
        assert link.is_symlink()
        assert path.is_file()


def test_it_is_written_during_a_long_job_and_while_stopping(source, blocked, path, counted):
    source.task(blocked)
    source.put()
    with running([source], heartbeat_file=path) as worker:
        wait_until(blocked.began.is_set)
        time.sleep(3 * heartbeat_file.HUNG_SECONDS)
        counted.is_written()
        worker.worker.stop()
        counted.is_written()
        assert not worker.ended
        blocked.go.set()


# -- paths that cannot be --------------------------------------------------------------------


def refusal(path: Path) -> str:
    source = MemorySource()
    with pytest.raises(ConfigurationError) as caught:
        Worker([source], heartbeat_file=path).run_burst()
    assert source.calls == []
    return str(caught.value)


def test_a_path_that_cannot_be_written_is_refused(tmp_path):
    (tmp_path / "file").touch()
    for place, problem in (("no/such", "No such file"), ("file/in", "Not a directory")):
        said = refusal(tmp_path / place / "heartbeat")
        assert str(tmp_path / place) in said
        assert problem in said


def test_what_is_no_file_is_left_alone(tmp_path):
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    for place in (tmp_path, pipe):
        assert str(place) in refusal(place)
    assert pipe.is_fifo()


def test_it_is_not_written_through_somebody_elses_link(path):
    victim = path.with_name("victim")
    victim.write_text("precious")
    path.with_name(f"{path.name}.new").symlink_to(victim)
    assert "symbolic link" in refusal(path)
    assert victim.read_text() == "precious"


# -- progress --------------------------------------------------------------------------------


def test_a_store_that_is_lost_is_waited_for_alive(source, path, counted):
    source.down = StoreUnavailable("gone")
    with running([source], heartbeat_file=path):
        wait_until(lambda: source.failed_calls, "the outage")
        counted.is_written()


@pytest.fixture(params=["exchange", "renew_many", "reclaim", "archive", "measure"])
def hanging(request, monkeypatch):
    """A source with one method that hangs."""
    tune(monkeypatch, archive_interval=0.01, first_measure=0.01, first_reclaim_seconds=0.05)
    source = Hanging(request.param, lease_seconds=0.03)
    source.hang.set()
    source.task(lambda context: source.go.wait(60))
    source.put()
    yield source
    source.go.set()


@pytest.mark.extended
def test_a_thread_that_hangs_is_found(path, counted, hanging, caplog):
    with running([hanging], heartbeat_file=path):
        wait_until(hanging.hung.is_set)
        wait_until(counted.is_left, "the heartbeat to stop")
        errors = [record.getMessage() for record in logged(caplog, "ERROR")]
        assert errors
        assert all(one != following for one, following in pairwise(errors)), "it is logged once"
        assert path.exists()
        caplog.set_level("INFO", "vtrr_django.worker")
        hanging.go.set()
        counted.is_written()
        wait_until(lambda: logged(caplog, "INFO"), "the recovery to be logged")


def test_a_thread_that_is_dead_is_found(source):
    with running([source]) as run_of_it:
        wait_until(lambda: source.calls)
        watched = run_of_it.internals._monitored_threads()
        assert find_problem(watched, time.monotonic()) == ""
        assert len(watched) == 4  # Jobs, lease renewal, maintenance and time limits.
    for thread in watched:
        assert thread.name in find_problem([thread], time.monotonic())


def test_a_slot_that_failed_is_missed_while_others_go_on(blocked, path, counted, monkeypatch):
    source, take, executors = MemorySource(), Executor._take_turn, []

    def fail(self: Executor, turn: Any) -> None:
        executors.append(self)
        if self is not executors[0]:
            blocked.began.wait(60)
            raise RuntimeError("a bug")
        take(self, turn)

    monkeypatch.setattr(Executor, "_take_turn", fail)
    source.task(blocked)
    source.put()
    worker = Running(Worker([source], concurrency=2, heartbeat_file=path))
    try:
        wait_until(lambda: counted.beats and counted.is_left(), "it to be missed")
    finally:
        blocked.go.set()
    wait_until(lambda: worker.ended)
    assert not path.exists()


def test_a_write_error_is_logged_once(path, counted, caplog):
    def levels():
        return [one.levelname for one in caplog.records if str(path) in one.getMessage()]

    def block():
        with suppress(FileExistsError):  # The worker is writing it right now.
            temporary.mkdir()
        return temporary.is_dir()

    temporary = path.with_name(f"{path.name}.new")
    caplog.set_level("INFO", "vtrr_django.worker")
    with running([MemorySource()], heartbeat_file=path):
        counted.is_written()
        wait_until(block)
        wait_until(levels)
        assert counted.is_left()
        temporary.rmdir()
        counted.is_written()
    assert levels() == ["ERROR", "INFO"]


# -- processes -------------------------------------------------------------------------------


@pytest.mark.django_db(transaction=True)
@pytest.mark.slow
def test_a_process_that_replaces_a_stuck_one_writes_the_file(tmp_path, path):
    began = tmp_path / "began"
    with start_worker(tmp_path, f"--heartbeat-file={path}") as worker:
        first = worker.wait_for_file(path).split(" ")[1]
        tasks.get_stuck.enqueue(str(began), partition_key="acme")
        wait_until(lambda: path.read_text().split(" ")[1] != first, "the next one to write it")
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 0
    assert not path.exists()


def _umask() -> int:
    mask = os.umask(0)
    os.umask(mask)
    return mask
