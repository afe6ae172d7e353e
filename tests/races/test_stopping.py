"""``manage.py vtrr_worker`` on both engines: signals."""

from __future__ import annotations

import itertools
import signal
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import pytest
from django.test import override_settings

from tests.app import tasks
from tests.contract.stores import Store
from tests.management.manage import Process, manage
from tests.races.waiting import until
from vtrr_django import Queue

# The queue's name is fixed, so Redis needs a server that no other test process uses.
pytestmark = [pytest.mark.slow, pytest.mark.disrupts_store, pytest.mark.stores("postgres", "redis")]

Start = Callable[..., AbstractContextManager[Process]]


@pytest.fixture
def queue(store):
    """The queue of ``tests.app.tasks``, in the store."""
    with override_settings(VTRR=_settings(store)):
        yield tasks.default


def _settings(store: Store, **config: Any) -> dict[str, Any]:
    return {"QUEUES": {tasks.default.name: store.settings(**config)}}


@pytest.fixture
def start(store, queue, tmp_path):
    """Start a worker on the queue."""
    numbers = itertools.count()

    def begin(*arguments: str, **config: Any) -> AbstractContextManager[Process]:
        folder = tmp_path / f"worker{next(numbers)}"
        folder.mkdir()
        with override_settings(VTRR=_settings(store, **config)):
            return manage(
                folder,
                "vtrr_worker",
                "--poll-interval=0.05",
                *arguments,
                vtrr=_settings(store, **config),
            )

    return begin


def _completed(store: Store, queue: Queue) -> dict[str, dict[str, Any]]:
    return {row["id"]: row for row in store.history(queue.name)["completed"]}


def _request_stop(worker):
    """Send SIGTERM to a worker whose job is blocked, and wait until it logs the signal."""
    before = worker.err
    worker.signal(signal.SIGTERM)
    until(lambda: worker.err != before, "the worker to log the signal")


def _fill(queue: Queue, folder: Path) -> tuple[list[str], Path, Path]:
    """Enqueue quick jobs, so that workers take several at once, with a long one among them.

    Ids grow, so those in order are in the order of the line.
    """
    began, go = folder / "began", folder / "go"
    ids = [tasks.write.enqueue(str(folder / f"{i}"), partition_key="a") for i in range(20)]
    ids.append(tasks.wait.enqueue(str(began), str(go), partition_key="a"))
    ids += [tasks.write.enqueue(str(folder / f"{i}"), partition_key="a") for i in range(21, 40)]
    return ids, began, go


def test_a_signal_lets_the_job_end_and_gives_back_the_rest(store, queue, start, tmp_path):
    ids, began, go = _fill(queue, tmp_path)
    with start() as worker:
        worker.wait_for_file(began)
        _request_stop(worker)
        go.touch()
        ended = worker.end()
    assert ended.status == 0, ended.err
    assert sorted(_completed(store, queue)) == ids[:21]
    live = store.live(queue.name)
    assert {row["state"] for row in live.values()} == {"ready"}
    assert {(row["timeouts"], row["delivery_count"]) for row in live.values()} == {(0, 0)}
    assert [job.id for job in queue.lease(100)] == ids[21:]


def test_a_second_signal_gives_the_job_back_and_another_worker_runs_it(
    store, queue, start, tmp_path
):
    ids, began, go = _fill(queue, tmp_path)
    with start() as worker:
        first = int(worker.wait_for_file(began))
        _request_stop(worker)
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 128 + signal.SIGTERM
    live = store.live(queue.name)
    assert sorted(live) == ids[20:]
    assert {row["state"] for row in live.values()} == {"ready"}
    began.unlink()
    go.touch()
    with start("--burst") as heir:
        assert int(heir.wait_for_file(began)) != first
        assert heir.end().status == 0
    rows = _completed(store, queue)
    assert sorted(rows) == ids
    assert {(row["timeouts"], row["delivery_count"]) for row in rows.values()} == {(0, 0)}
    assert store.live(queue.name) == {}
