"""``LIMIT`` in the settings, in workers and in monitoring."""

import threading

import pytest

from tests.contract.jobs import put
from tests.health.conftest import findings
from tests.races.waiting import until
from tests.starvation.workers import working
from tests.worker.fakes import running
from vtrr_django import ConfigurationError
from vtrr_django.conf import parse
from vtrr_django.connections import DjangoHooks
from vtrr_django.health.probe import overviews
from vtrr_django.health.startable import startable_jobs
from vtrr_django.health.status import queue_notes, state_summary


@pytest.mark.parametrize(
    "queue", [{"LIMIT": 0}, {"LIMIT": {"a": 1}}, {"LIMIT": "3/s"}, {"LIMIT": 2, "RESERVE": 2}]
)
def test_invalid_settings_are_refused(queue):
    with pytest.raises(ConfigurationError, match="LIMIT"):
        parse({"QUEUES": {"nightly": queue}})


@pytest.mark.parametrize(
    ("more", "slots"),
    [({"RESERVE": 9}, 12), ({"CELERY_QUEUE": "q"}, 12), ({"RESERVE": 1, "MAX_CONCURRENCY": 4}, 4)],
)
def test_the_default_max_concurrency_does_not_lower_it(more, slots):
    assert parse({"QUEUES": {"q": {"LIMIT": 12, **more}}}).queues["q"].max_concurrency == slots


@pytest.mark.stores("sqlite")
def test_monitoring_does_not_ask_for_workers_beyond_it(make_queue):
    put((queue := make_queue(LIMIT=3, HEALTH_MAX_WAIT=60)).engine, *"abcdefg")
    queue.measure("worker")
    for startable in (3, 1, 0):
        [probe] = overviews([queue])
        assert startable_jobs(probe, probe.stats) == startable
        for text in (queue_notes(probe), state_summary(probe), findings(queue)["age"].sentence):
            assert ("its LIMIT of 3" in str(text)) == (not startable)
        queue.lease(2)


@pytest.mark.stores("sqlite")
def test_one_thread_does_not_prefetch_all_of_it(make_queue):
    queue, leased = make_queue(LIMIT=3), []
    task = queue.task(lambda self: leased.append(queue.recorder.holding().total()), name="count")
    task.queue("a", [{}] * 20)
    queue.worker().run_burst()
    assert leased == [1] * 20


def test_an_upload_waits_for_no_nightly_job(make_queues):
    default, nightly = make_queues({"COST": "runtime"}, {"COST": "runtime", "LIMIT": 3})
    starts, done = [], threading.Event()
    upload = default.task(lambda self: starts.append("upload"), name="upload")
    nightly.task(lambda self: starts.append("nightly") or done.wait(60), name="rebuild")
    nightly.put_each("rebuild", [(str(key), {}) for key in range(300)])
    with working(default, nightly, slots=4):
        try:
            until(lambda: len(starts) >= 3, "a busy worker")
            upload.enqueue(partition_key="small")
            until(lambda: "upload" in starts, "the upload")
            assert starts == ["nightly"] * 3 + ["upload"]
        finally:
            done.set()


@pytest.mark.extended
@pytest.mark.stores("postgres", "redis")
def test_a_worker_is_woken_when_another_makes_room(make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.listening.QUIET_SECONDS", 3600)
    queue, started = make_queue(LIMIT=1), threading.Event()
    queue.task(lambda self: started.set(), name="start").queue("a", [{}] * 2)
    [job] = queue.lease()
    with running([queue], hooks=DjangoHooks(), poll_interval=600, backoff_interval=600):
        assert not started.wait(1)
        queue.ack(job)
        until(started.is_set, "the second job", 30)
