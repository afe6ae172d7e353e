"""Whether workers take what there is: judged from what they wrote down and what waits."""

from __future__ import annotations

import pytest
from django.test import override_settings

from tests.health.conftest import age, findings, idle, resumed, status
from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import Queue, Snooze, StoreUnavailable, get_queue
from vtrr_django.health import check_health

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


@pytest.mark.stores("sqlite", "redis")
def test_a_queue_that_nobody_has_used(make_queue):
    report = check_health([make_queue()])
    assert report.status == "ok"
    ids = [finding.id for finding in report.queues[0].findings]
    assert ids[:4] == ["store", "database", "workers", "reclaim"]
    assert ids[4:] in ([], ["outbox"])


def test_all_declared_queues_are_checked(make_queue, store):
    one = store.settings()
    with override_settings(VTRR={"QUEUES": {"first": one, "second": one}}):
        report = check_health()
    assert [queue.queue for queue in report.queues] == ["first", "second"]


def test_workers_that_have_nothing_to_do(make_queue):
    queue = make_queue()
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


@pytest.mark.stores("sqlite", "redis")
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


def test_jobs_that_wait_with_no_worker(store, make_queue):
    queue = make_queue()
    put(queue)
    found = findings(queue)["workers"]
    assert found.status == "warning"
    assert found.facts["alive"] == 0
    assert "vtrr_worker" in found.sentence
    queue.measure("me")
    assert status(queue, "workers") == "ok"
    age(queue, 61)
    store.advance(queue.name, 61)
    assert status(queue, "workers") == "critical"


@pytest.mark.stores("sqlite", "redis")
def test_nobody_is_missed_where_nothing_may_run(make_queue, no_grace_period):
    queue = make_queue()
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


def let_go_on(queue: Queue, what: str) -> None:
    """End what keeps the jobs of a tenant from being run."""
    match what:
        case "queue":
            queue.resume()
        case "tenant":
            queue.resume("acme")
        case "limit":
            queue.set_partition("acme", limit=2)


@pytest.mark.usefixtures("memory_broker")
@pytest.mark.parametrize(
    ("what", "worker"),
    [("queue", True), ("queue", False), ("tenant", True), ("tenant", False), ("limit", False)],
)
def test_nobody_is_to_blame_for_the_time_in_which_jobs_might_not_run(
    store, make_queue, what, worker
):
    queue = make_queue(CELERY_QUEUE="health")
    put(queue, "acme", "acme")
    store.advance(queue.name, LONG_AGO)
    if what == "limit":
        queue.set_partition("acme", limit=1)
        assert len(queue.lease(2, "another")) == 1
    else:
        queue.pause("acme" if what == "tenant" else None)
    if worker:
        watched(queue)
    let_go_on(queue, what)
    found = findings(queue)
    assert found["workers"].status == ("ok" if worker else "warning")
    assert found["reclaim"].status == "ok"
    resumed(queue, LONG_AGO)
    found = findings(queue)
    assert (found["workers"].status, found["reclaim"].status) == ("critical", "critical")


@pytest.mark.stores("sqlite", "redis")
def test_changes_that_release_no_jobs_do_not_restart_the_grace_period(make_queue, no_grace_period):
    queue = make_queue()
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


def test_one_tenant_let_go_on_does_not_make_up_for_others_that_wait(store, make_queue):
    queue = make_queue()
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


def test_a_worker_that_is_alive_and_takes_nothing(make_queue, no_grace_period):
    queue = make_queue()
    put(queue)
    watched(queue, "host:1:abc")
    found = findings(queue)["workers"]
    assert found.status == "critical"
    assert "host:1:abc" in found.sentence
    [job] = queue.lease(1, "host:1:abc")
    assert status(queue, "workers") == "ok"
    assert queue.ack(job)


def test_many_are_not_all_named(make_queue, no_grace_period):
    queue = make_queue()
    put(queue)
    for number in range(5):
        watched(queue, f"worker{number}")
    assert [n for n in range(5) if f"worker{n}" in findings(queue)["workers"].sentence] == [0, 1, 2]


def test_one_that_has_just_come_is_given_time(store, make_queue):
    queue = make_queue()
    put(queue)
    store.advance(queue.name, LONG_AGO)
    queue.measure("me")
    assert status(queue, "workers") == "ok"


def test_jobs_that_have_just_come_are_nobodys_fault(make_queue):
    queue = make_queue()
    put(queue)
    watched(queue)
    assert status(queue, "workers") == "ok"


def test_one_that_runs_a_long_job_takes_nothing(make_queue, no_grace_period):
    queue = make_queue()
    put(queue, "acme", "acme")
    queue.lease(1, "me")
    watched(queue)
    age(queue, LONG_AGO, workers=False)
    assert status(queue, "workers") == "ok"


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_one_that_runs_a_job_of_another_queue(store, make_queue, no_grace_period):
    queue = make_queue()
    other = store.new_name()
    both = {queue.name: store.settings(), other: store.settings()}
    with override_settings(VTRR={"QUEUES": both}):
        busy = get_queue(other)
        put(queue)
        put(busy)
        watched(queue)
        watched(busy)
        assert status(queue, "workers") == "critical"
        busy.lease(1, "me")
        watched(busy)
        assert status(queue, "workers") == "ok"


def test_one_that_may_be_busy_with_a_queue_that_cannot_be_looked_at(
    make_queue, no_grace_period, monkeypatch
):
    def fail(*args: object) -> None:
        raise StoreUnavailable("gone")

    queue = make_queue()
    put(queue)
    watched(queue)
    assert status(queue, "workers") == "critical"
    monkeypatch.setattr("vtrr_django.health.probe.busy_workers", fail)
    assert status(queue, "workers") == "ok"


@pytest.mark.stores("sqlite", "redis")
def test_nobody_is_to_blame_where_nothing_may_run(make_queue, no_grace_period):
    queue = make_queue()
    queue.pause("resting")
    put(queue, "resting")
    watched(queue)
    assert status(queue, "workers") == "ok"
    queue.resume("resting")
    resumed(queue, LONG_AGO)
    assert status(queue, "workers") == "critical"


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_one_of_several_takes_nothing(make_queue, no_grace_period):
    queue = make_queue()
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


def test_others_may_be_quicker_where_there_are_limits(make_queue, no_grace_period):
    queue = make_queue(PARTITION_LIMIT=2)
    put(queue, "acme", "acme")
    queue.lease(1, "quick")
    watched(queue, "quick")
    watched(queue, "slow")
    assert status(queue, "workers") == "ok"


@pytest.mark.usefixtures("memory_broker")
def test_processes_of_celery_are_not_told_apart(make_queue, no_grace_period):
    queue = make_queue(CELERY_QUEUE="elsewhere")
    put(queue, "acme", "acme")
    watched(queue, "host:1:aaa")
    found = findings(queue)["workers"]
    assert found.status == "critical"
    assert "elsewhere" in found.sentence
    queue.lease(1, "host:2:bbb")
    queue.measure()
    assert status(queue, "workers") == "ok"


# -- jobs that nobody there can run --------------------------------------------------------


def test_workers_without_the_task_of_their_jobs_are_not_well(make_queue):
    """They take each job, put it back for five seconds, and look as busy as can be."""
    queue = make_queue()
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


def test_a_snooze_of_a_jobs_own_is_none_of_that(make_queue):
    queue = make_queue()

    @queue.handler
    def handle(message: Note) -> None:
        raise Snooze(60)

    queue.publish(Note(), partition_key="acme")
    assert queue.worker(worker_id="w").run_burst().snoozed == 1
    queue.measure("w")
    assert status(queue, "workers") == "ok"
