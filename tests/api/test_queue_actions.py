"""Pausing, resuming and requeueing over HTTP."""

import pytest

from tests.admin.helpers import fail_jobs
from tests.management.faults import fail_after
from vtrr_django import Queue
from vtrr_django.queues.requeue import Requeue

pytestmark = pytest.mark.stores("sqlite")


DONE = (200, {"done": True})


@pytest.mark.parametrize(
    ("body", "unpaused"),
    [
        ({}, []),
        ({"partition_key": "acme"}, [""]),
        ({"partition_key": ""}, ["acme"]),
    ],
)
def test_a_queue_or_tenant_is_paused_and_resumed(api, body, unpaused):
    api.publish({"partition_key": "acme"}, {})
    assert api.post("pause", body).told == api.post("pause", body).told == DONE
    assert api.get("stats").body["paused"] is (not unpaused)
    assert [job["partition_key"] for job in api.claim(5)] == unpaused
    assert api.post("resume", body).told == DONE
    assert len(api.claim(5)) == 2 - len(unpaused)


@pytest.mark.parametrize(
    ("verb", "body"), [("pause", {}), ("resume", {}), ("throttle", {"seconds": 7200})]
)
def test_a_null_tenant_changes_nothing(api, queue, verb, body):
    def limits():
        depth = queue.depth()
        return depth.paused, depth.throttled_until

    queue.throttle(3600)
    before = limits()
    answer = api.post(verb, body | {"partition_key": None})
    assert (answer.status, answer.body["path"]) == (400, "partition_key")
    assert limits() == before
    assert api.post(verb, body).told == DONE
    assert limits() != before


@pytest.mark.parametrize(
    ("verb", "body", "done"),
    [
        ("requeue", {"ids": ["a", "b", "c"]}, 2),
        ("requeue", {"limit": 5}, 2),
        ("requeue", {"limit": 5}, 0),
        ("resume", {}, 1),
    ],
)
def test_progress_before_a_store_failure_is_reported(api, monkeypatch, verb, body, done):
    fail_after(monkeypatch, *((Requeue, "oldest") if "limit" in body else (Queue, verb)), done)
    answer = api.post(verb, body)
    assert (answer.status, answer.headers["Retry-After"]) == (503, "1")
    assert answer.body.get("done") == (done or None)


def test_failed_jobs_are_requeued(api, queue):
    ids = fail_jobs(queue, 4)
    found = api.post("requeue", {"ids": [ids[2], "nothere", ids[0], ids[2]]})
    assert found.status == 200
    assert sorted(found.body["ids"]) == [ids[0], ids[2]]
    assert api.post("requeue", {"ids": [ids[0]]}).body["ids"] == []
    assert api.post("requeue", {"limit": 1}).body["ids"] == [ids[1]]
    assert api.post("requeue", {"limit": 1000}).told == (
        200,
        {"ids": [ids[3]], "skipped": 0, "without_callback": []},
    )
    again = api.claim(10)
    assert sorted(job["id"] for job in again) == sorted(ids)
    assert {job["delivery_count"] for job in again} == {0}


@pytest.mark.parametrize("use_tz", [True, False])
def test_a_requeue_can_leave_later_failures(api, queue, settings, use_tz):
    settings.USE_TZ = use_tz
    seen = fail_jobs(queue, 2)
    newest = api.get("stats").body["recent_failures"][0]
    fail_jobs(queue, 2)

    found = api.post("requeue", {"limit": 4, "failed_until": newest["failed_at"]})

    assert sorted(found.body["ids"]) == sorted(seen)


@pytest.mark.parametrize(
    ("body", "path"),
    [
        ({}, "ids"),
        ({"ids": None, "limit": None}, "ids"),
        ({"ids": ["a"], "limit": 1}, "ids"),
        ({"ids": ["a"], "failed_until": 1}, "failed_until"),
        ({"limit": 1, "failed_until": "today"}, "failed_until"),
        ({"ids": ["a", "b c"]}, "ids[1]"),
        ({"all": True}, "all"),
    ],
)
def test_an_invalid_requeue_is_refused(api, queue, body, path):
    fail_jobs(queue, 1)
    found = api.post("requeue", body)
    assert (found.status, found.body["path"]) == (400, path)
    assert api.get("stats").body["failed"] == 1
