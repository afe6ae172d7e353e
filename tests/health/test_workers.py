"""The finding about workers."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tests.health.conftest import age, findings, idle, resumed, status
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import Queue, Snooze, StoreUnavailable, get_queue
from vtrr_django.health import check_health
from vtrr_django.queues.schedules.beat_tasks import MAINTENANCE_TASK

pytestmark = pytest.mark.stores("sqlite")

LONG_AGO = 3600.0


def put(queue: Queue, *partitions: str) -> None:
    """Publish jobs; return when they have waited for a moment."""
    for key in partitions or ("acme",):
        queue.publish(Note(), partition_key=key)
    until(lambda: queue.depth().oldest_wait_seconds > 0.01, "a job to wait")


def watched(queue: Queue, worker_id: str = "me") -> None:
    """Have a worker be there, which has taken nothing for long."""
    queue.measure(worker_id)
    idle(queue, LONG_AGO)


# -- nothing to blame anybody for ----------------------------------------------------------


def test_workers_that_have_nothing_to_do(queue):
    watched(queue)
    assert check_health([queue]).status == "ok"
    assert findings(queue)["workers"].facts["alive"] == 1
    put(queue)
    [job] = queue.lease(1, "me")
    queue.measure("me")
    age(queue, 3600, workers=False)
    assert queue.ack(job)
    assert status(queue, "workers") == "ok"
    assert findings(queue)["workers"].facts["silent_seconds"] >= 3600


def test_a_queue_that_is_paused(make_queue, no_grace_period):
    queue = make_queue(HEALTH_MAX_READY=0, HEALTH_MAX_WAIT=1)
    queue.pause()
    put(queue)
    watched(queue)
    age(queue, LONG_AGO)
    report = check_health([queue])
    assert report.status == "ok"
    remarked = {finding.id for finding in report.queues[0].findings if "paused" in finding.sentence}
    assert remarked == {"store", "workers", "backlog", "age", "reclaim"}
    queue.resume()
    resumed(queue, LONG_AGO)
    assert check_health([queue]).status == "critical"


# -- nobody is there -------------------------------------------------------------------------


@pytest.mark.stores("sqlite", "redis")
def test_no_worker_is_needed_for_paused_or_limited_tenants(queue, no_grace_period):
    queue.set_partition("limited", limit=1)
    queue.pause("resting")
    put(queue, "limited", "limited", "resting")
    resumed(queue, LONG_AGO)
    assert status(queue, "workers") == "critical"
    assert len(queue.lease(2)) == 1
    found = findings(queue)["workers"]
    assert found.status == "ok"
    put(queue, "another")
    until(lambda: status(queue, "workers") == "critical", "its job to be missed")


@pytest.mark.extended
@pytest.mark.usefixtures("memory_broker")
@pytest.mark.parametrize(
    ("what", "worker"),
    [("queue", True), ("queue", False), ("tenant", True), ("tenant", False), ("limit", False)],
)
def test_resuming_restarts_the_grace_period(store, make_queue, what, worker):
    queue = make_queue(CELERY_QUEUE="health")
    put(queue, "acme", "acme")
    store.advance(queue.name, LONG_AGO)
    if what == "limit":
        queue.set_partition("acme", limit=1)
        assert len(queue.lease(2, "another")) == 1
    else:
        queue.pause(*(["acme"] if what == "tenant" else []))
    if worker:
        watched(queue)
    if what == "limit":
        queue.set_partition("acme", limit=2)
    else:
        queue.resume(*(["acme"] if what == "tenant" else []))
    found = findings(queue)
    assert found["workers"].status == ("ok" if worker else "warning")
    assert found["reclaim"].status == "ok"
    resumed(queue, LONG_AGO)
    found = findings(queue)
    assert (found["workers"].status, found["reclaim"].status) == ("critical", "critical")


def test_changes_that_release_no_jobs_do_not_restart_the_grace_period(queue, no_grace_period):
    put(queue, "limited", "limited")
    queue.set_partition("limited", limit=1)
    assert len(queue.lease(2)) == 1
    queue.pause("paused")
    put(queue, "acme", "paused")

    queue.resume()
    queue.resume("acme")
    queue.pause("empty")
    queue.resume("empty")
    queue.set_partition("acme", share=2)
    for key, limit in [
        ("acme", 5),
        ("acme", 5),
        ("empty", 1),
        ("empty", None),
        ("limited", 1),
        ("paused", 2),
    ]:
        queue.set_partition(key, limit=limit)

    assert queue.figures.totals().resumed_at is None
    assert status(queue, "workers") == "critical"


def test_resuming_one_tenant_does_not_hide_the_wait_of_others(store, queue):
    queue.pause("resting")
    put(queue, "resting", "acme")

    queue.pause()
    queue.resume("resting")
    assert queue.figures.totals().resumed_at is None, "nothing of the queue may run"
    queue.pause("resting")
    queue.resume()
    noted = queue.figures.totals().resumed_at
    assert noted is not None, "the queue was what held all of them back"

    store.advance(queue.name, 61)
    queue.resume("resting")
    assert queue.figures.totals().resumed_at == noted, "another has waited for long"

    queue.pause("resting")
    queue.purge("acme")
    queue.resume("resting")
    later = queue.figures.totals().resumed_at
    assert later is not None
    assert later > noted, "its jobs are all that wait"


# -- somebody is there and takes nothing -----------------------------------------------------


def test_at_most_three_stalled_workers_are_named(queue, no_grace_period):
    put(queue)
    for number in range(5):
        watched(queue, f"worker{number}")
    assert [n for n in range(5) if f"worker{n}" in findings(queue)["workers"].sentence] == [0, 1, 2]


def test_a_new_worker_is_not_stalled(store, queue):
    put(queue)
    store.advance(queue.name, LONG_AGO)
    queue.measure("me")
    assert status(queue, "workers") == "ok"


def test_new_jobs_do_not_make_a_worker_stalled(queue):
    put(queue)
    watched(queue)
    assert status(queue, "workers") == "ok"


@pytest.mark.stores("sqlite", "postgres", "mariadb", slow=["redis"])
def test_a_worker_that_is_busy_with_another_queue_is_not_stalled(
    store, queue, settings, no_grace_period
):
    other = store.new_name()
    settings.VTRR = {"QUEUES": {queue.name: store.settings(), other: store.settings()}}
    busy = get_queue(other)
    for one in (queue, busy):
        put(one)
        watched(one)
    assert status(queue, "workers") == "critical"
    busy.lease(1, "me")
    watched(busy)
    assert status(queue, "workers") == "ok"


def test_a_worker_is_not_stalled_if_its_other_queues_are_unavailable(
    queue, no_grace_period, monkeypatch
):
    put(queue)
    watched(queue)
    assert status(queue, "workers") == "critical"
    monkeypatch.setattr(
        "vtrr_django.health.probe.busy_workers", Mock(side_effect=StoreUnavailable("gone"))
    )
    assert status(queue, "workers") == "ok"


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_only_the_stalled_worker_is_named(queue, no_grace_period):
    put(queue, "acme", "acme")
    queue.lease(1, "diligent")
    watched(queue, "diligent")
    watched(queue, "lazy")
    found = findings(queue)["workers"]
    assert found.status == "critical"
    assert "lazy" in found.sentence
    assert "diligent" not in found.sentence
    # It has just begun, which is written down in a moment.
    queue.lease(1, "lazy")
    put(queue)
    assert status(queue, "workers") == "ok"


@pytest.mark.parametrize("setting", ["PARTITION_LIMIT", "LIMIT"])
def test_a_worker_is_not_stalled_if_others_fill_a_limit(make_queue, no_grace_period, setting):
    queue = make_queue(**{setting: 2})
    put(queue, "acme", "acme")
    queue.lease(1, "quick")
    watched(queue, "quick")
    watched(queue, "slow")
    assert status(queue, "workers") == "ok"


@pytest.mark.usefixtures("memory_broker")
def test_celery_processes_count_as_one_worker(make_queue, no_grace_period):
    queue = make_queue(CELERY_QUEUE="elsewhere")
    put(queue, "acme", "acme")
    watched(queue, "host:1:aaa")
    found = findings(queue)["workers"]
    assert found.status == "critical"
    assert "elsewhere" in found.sentence
    queue.lease(1, "host:2:bbb")
    queue.measure()
    assert status(queue, "workers") == "ok"


def test_a_queue_of_make_fair_needs_a_celery_worker(queue, hold_for, no_grace_period):
    hold_for(queue)
    put(queue)
    assert "-Q images. Its app must call make_fair()" in findings(queue)["workers"].sentence
    watched(queue, "host:1:aaa")
    found = findings(queue)["workers"]
    assert found.status == "critical"
    assert "broker and consume the Celery queue images" in found.sentence


def test_a_queue_of_make_fair_does_not_need_beat(queue, hold_for, monkeypatch):
    scheduled = ({MAINTENANCE_TASK: 60.0}, "")
    monkeypatch.setattr("vtrr_django.health.probe.ProbeSession.beat_intervals", scheduled)
    assert status(queue, "beat") == "warning"
    hold_for(queue)
    assert "beat" not in findings(queue)


# -- jobs that nobody there can run --------------------------------------------------------


def test_workers_that_lack_a_jobs_task_are_reported(queue):
    """They take each job, put it back for five seconds, and look as busy as can be."""
    queue.publish(Note(), partition_key="acme")
    summary = queue.worker(worker_id="old").run_burst()
    assert summary.snoozed == 1
    queue.measure("old")

    found = findings(queue)["workers"]
    assert found.status == "critical"
    assert "Note" not in found.sentence, "whose job it is, its log says"

    @queue.handler
    def handle(message: Note) -> None: ...

    queue.publish(Note(), partition_key="globex")
    assert queue.worker(worker_id="new").run_burst().succeeded >= 1
    queue.measure("new")
    assert status(queue, "workers") == "warning", "some may well be old while new ones start"
    age(queue, 3600, workers=False)
    assert status(queue, "workers") == "ok"


def test_a_job_that_snoozes_itself_is_not_reported(queue):

    @queue.handler
    def handle(message: Note) -> None:
        raise Snooze(60)

    queue.publish(Note(), partition_key="acme")
    assert queue.worker(worker_id="w").run_burst().snoozed == 1
    queue.measure("w")
    assert status(queue, "workers") == "ok"
