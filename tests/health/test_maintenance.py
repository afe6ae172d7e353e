"""The findings about reclaim, beat, and the thresholds in the settings."""

from datetime import timedelta

import pytest
from django.utils import timezone

from tests.health.conftest import age, findings, status
from tests.health.test_workers import put
from tests.races.roles import Note

pytestmark = pytest.mark.stores("sqlite")


def reclaim(queue, seconds_ago):
    queue.reclaim()
    queue.measure()
    age(queue, seconds_ago)


@pytest.mark.parametrize(
    ("store", "config", "limit"),
    [
        ("sqlite", {}, 180),
        ("redis", {"RECLAIM_INTERVAL": 100}, 300),
        ("sqlite", {"HEALTH_MAX_WAIT": 400}, 400),
    ],
    indirect=["store"],
)
def test_leased_jobs_need_regular_reclaims(make_queue, config, limit):
    queue = make_queue(**config)
    put(queue)
    queue.lease()
    reclaim(queue, limit - 30)
    assert status(queue, "reclaim") == "ok"

    age(queue, 31)
    found = findings(queue)["reclaim"]
    assert (found.status, found.facts["limit_seconds"]) == ("critical", limit)
    assert found.facts["silent_seconds"] > limit
    assert found.facts["waiting_seconds"] > limit
    assert "vtrr_reclaim" in found.sentence

    reclaim(queue, 0)
    assert status(queue, "reclaim") == "ok"


def test_ready_jobs_and_new_leases_need_no_reclaim(store, queue):
    reclaim(queue, 3600)
    put(queue)
    store.advance(queue.name, 3600)
    assert (status(queue, "reclaim"), status(queue, "workers")) == ("ok", "critical")
    queue.lease()
    queue.measure()
    assert status(queue, "reclaim") == "ok"


@pytest.mark.usefixtures("memory_broker")
@pytest.mark.parametrize(("max_wait", "limit"), [(None, 180), (600, 600)])
def test_ready_celery_jobs_need_a_reclaim_to_resend_triggers(store, make_queue, max_wait, limit):
    queue = make_queue(CELERY_QUEUE="health", HEALTH_MAX_WAIT=max_wait)
    put(queue)
    store.advance(queue.name, limit - 30)
    assert status(queue, "reclaim") == "ok"
    store.advance(queue.name, 31)
    found = findings(queue)["reclaim"]
    assert (found.status, found.facts["looked_at"]) == ("critical", None)
    queue.pause("acme")
    assert status(queue, "reclaim") == "ok"


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_overdue_jobs_need_a_reclaim_unless_paused(store, queue):
    reclaim(queue, 3600)
    queue.publish(Note(), scheduled_at=timezone.now() + timedelta(seconds=600))
    found = findings(queue)["reclaim"]
    assert (found.status, found.facts["waiting_seconds"]) == ("ok", None)

    store.advance(queue.name, 900)
    queue.pause("another")
    assert (status(queue, "reclaim"), status(queue, "workers")) == ("critical", "ok")
    queue.pause("")
    assert status(queue, "reclaim") == "ok"


def test_beat_and_thresholds_are_not_checked_by_default(queue):
    queue.measure(beat=True)
    assert not {"beat", "backlog", "age"} & set(findings(queue))


@pytest.mark.usefixtures("memory_broker")
def test_stopped_beat_is_a_warning_for_a_day(make_queue):
    queue = make_queue(CELERY_QUEUE="health")
    found = findings(queue)["beat"]
    assert (found.status, found.facts["seen_at"]) == ("ok", None)

    queue.measure(beat=True)
    for seconds, expected in ((130, "ok"), (51, "warning"), (23 * 3600, "warning"), (3600, "ok")):
        age(queue, seconds)
        found = findings(queue)["beat"]
        assert found.status == expected
        assert found.facts["silent_seconds"] >= seconds


@pytest.mark.usefixtures("memory_broker")
def test_silent_beat_is_only_a_warning_if_nothing_else_reclaims(make_queue):
    queue = make_queue(CELERY_QUEUE="health")
    queue.measure(beat=True)
    age(queue, 600)  # In a backlog, its messages wait behind the triggers.
    queue.reclaim()
    queue.measure("worker")
    found = findings(queue)["beat"]
    assert (found.status, found.facts["silent_seconds"] >= 600) == ("ok", True)

    age(queue, 181)
    assert status(queue, "beat") == "warning"


def test_health_max_ready(make_queue):
    queue = make_queue(HEALTH_MAX_READY=2)
    put(queue, "a", "b")
    assert status(queue, "backlog") == "ok"
    put(queue, "c")
    found = findings(queue)["backlog"]
    assert (found.status, found.facts) == ("critical", {"ready": 3, "limit": 2})


def test_health_max_wait_ignores_paused_tenants(store, make_queue):
    queue = make_queue(HEALTH_MAX_WAIT=600.5)
    put(queue, "a")
    store.advance(queue.name, 570)
    assert status(queue, "age") == status(queue, "workers") == "ok"
    store.advance(queue.name, 31)
    assert status(queue, "age") == status(queue, "workers") == "critical"
    queue.pause("a")
    assert status(queue, "age") == "ok"
