"""Pausing, resuming and requeueing over HTTP."""

from __future__ import annotations

import pytest

from tests.api.api_client import Api
from tests.management.faults import fail_after
from vtrr_django import Queue

pytestmark = pytest.mark.stores("sqlite")


DONE = (200, {"done": True})


@pytest.mark.parametrize("body", [{}, {"partition_key": None}])
def test_a_queue_is_paused_and_resumed(api, queue, body):
    api.publish({})
    assert api.post("pause", body).told == api.post("pause", body).told == DONE
    assert api.get("stats").body["paused"] is True
    assert api.claim() == []
    assert api.post("resume", body).told == DONE
    assert len(api.claim()) == 1


@pytest.mark.parametrize("key", ["acme", ""])
def test_a_partition_is_paused_and_resumed(api, key):
    api.publish({"partition_key": key}, {"partition_key": "other"})
    assert api.post("pause", {"partition_key": key}).told == DONE
    assert [job["partition_key"] for job in api.claim(5)] == ["other"]
    assert api.post("resume", {"partition_key": key}).told == DONE
    assert [job["partition_key"] for job in api.claim(5)] == [key]


def dead(api: Api, count: int) -> list[str]:
    api.publish(*({"id": f"d{n}"} for n in range(count)))
    jobs = api.claim(count)
    for job in jobs:
        lease = {"id": job["id"], "token": job["token"]}
        assert api.post("fail", lease | {"reason": "no"}).status == 200
    return [job["id"] for job in jobs]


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
    fail_after(monkeypatch, Queue, verb, done)
    answer = api.post(verb, body)
    assert (answer.status, answer.headers["Retry-After"]) == (503, "1")
    assert answer.body.get("done") == (done or None)


@pytest.mark.stores("sqlite", "redis")
def test_dead_letters_come_back(api, queue, store):
    ids = dead(api, 4)
    found = api.post("requeue", {"ids": [ids[2], "nothere", ids[0], ids[2]]})
    assert found.status == 200
    assert sorted(found.body["ids"]) == [ids[0], ids[2]]
    assert api.post("requeue", {"ids": [ids[0]]}).told == (200, {"ids": []})
    assert api.post("requeue", {"limit": 1}).told == (200, {"ids": [ids[1]]})
    assert api.post("requeue", {"limit": 1000}).told == (200, {"ids": [ids[3]]})
    again = api.claim(10)
    assert sorted(job["id"] for job in again) == sorted(ids)
    assert {job["delivery_count"] for job in again} == {0}


@pytest.mark.parametrize(
    ("body", "path"),
    [
        ({}, "ids"),
        ({"ids": None, "limit": None}, "ids"),
        ({"ids": ["a"], "limit": 1}, "ids"),
        ({"ids": ["a", "b c"]}, "ids[1]"),
        ({"all": True}, "all"),
    ],
)
def test_what_may_be_asked_for(api, body, path):
    dead(api, 1)
    found = api.post("requeue", body)
    assert (found.status, found.body["path"]) == (400, path)
    assert api.get("stats").body["failed"] == 1
