"""Statistics over HTTP."""

import json
from datetime import datetime

import pytest

from tests.contract.jobs import put
from tests.ports import claim_port

pytestmark = pytest.mark.stores("sqlite")

SECRET = "top-secret-argument"


def test_the_list_of_queues(api, queue, settings):
    api.publish({}, {}, {"delay": 50})
    [job] = api.claim(worker_id="somebody")
    api.ack(job)
    queue.measure()
    [told] = api.send("GET", "/queues").body["queues"]
    assert told == {
        "queue": queue.name,
        "engine": queue.config.engine,
        "celery_queue": None,
        "paused": False,
        "ready": 1,
        "claimed": 0,
        "scheduled": 1,
        "partitions_waiting": 1,
        "oldest_wait_seconds": told["oldest_wait_seconds"],
        "failed": 0,
        "completed": 1,
        "workers": 1,
        "trouble": None,
        "state": "active",
        "note": "",
    }
    assert told["oldest_wait_seconds"] > 0


def test_an_unavailable_queue_does_not_hide_the_others(api, settings):
    away = {"ENGINE": "redis", "URL": f"redis://127.0.0.1:{claim_port()}/0"}
    settings.VTRR = {"QUEUES": {**settings.VTRR["QUEUES"], "away": away}}
    found = api.send("GET", "/queues")
    assert found.status == 200
    mine, other = found.body["queues"]
    assert (mine["ready"], mine["trouble"]) == (0, None)
    assert other["ready"] is other["paused"] is None
    assert other["failed"] == 0
    assert other["trouble"]
    found = api.send("GET", "/away/stats")
    assert found.status == 503
    assert found.headers["Retry-After"] == "1"


def test_tenant_names_are_included_if_configured(api, queue, settings):
    put(queue.engine, *"aab")
    assert queue.ack(queue.lease()[0])
    queue.measure()
    settings.VTRR = settings.VTRR | {"TENANT_NAMES": {"a": "Acme", "c": "Not in this queue"}}
    for path in ("stats", "partitions", "minutes"):
        assert api.get(path).body["tenant_names"] == {"a": "Acme"}, path


def test_partitions_are_found_by_name(api, queue, settings):
    settings.VTRR = settings.VTRR | {"TENANT_NAMES": {"1": "Acme", "2": "Acme Two", "3": "Globex"}}
    api.publish(*({"partition_key": key} for key in ("1", "2", "2", "3", "acme")))

    for name, expected in {"ACME": ["2", "1"], "Acme (1)": ["1"], "Initech": []}.items():
        found = api.get("partitions", name=name).body["partitions"]
        assert [one["partition_key"] for one in found] == expected


def test_partitions(api, queue):
    api.publish(*({"partition_key": "big"} for _ in range(3)), {"partition_key": "small"}, {})
    queue.set_partition("big", share=2.5, limit=7)
    queue.pause("small")
    found = api.get("partitions").body["partitions"]
    by_key = {one["partition_key"]: one for one in found}
    assert list(by_key) == ["big", "", "small"]
    assert (by_key["big"]["ready"], by_key["big"]["share"], by_key["big"]["limit"]) == (3, 2.5, 7)
    assert by_key["small"]["paused"] is True
    assert [one["ready"] for one in api.get("partitions", limit=1).body["partitions"]] == [3]
    for key in ("big", "", "small"):
        [one] = api.get("partitions", partition_key=key).body["partitions"]
        assert one["partition_key"] == key
    assert api.get("partitions", partition_key="none").body == {"partitions": []}


def test_minutes(api, queue, monkeypatch):
    # Not after a request, should this take long: the first in a minute notes how a queue stands.
    monkeypatch.setattr("vtrr_django.execution.maintenance.FIRST_MEASURE", 3600.0)
    api.publish({"partition_key": "a"}, {"partition_key": "a"}, {"partition_key": "b"})
    [job] = api.claim()
    api.ack(job)
    queue.measure()
    found = api.get("minutes").body["minutes"]
    assert len(found) == 61
    assert sum(one["leases"] for one in found) == sum(one["completed"] for one in found) == 1
    [looked] = [one for one in found if one["ready"] is not None]
    assert (looked["ready"], looked["leased"], looked["scheduled"]) == (2, 0, 0)
    assert looked["waiting"] == {"a": 1, "b": 1}
    assert datetime.fromisoformat(looked["at"])


def test_statistics_do_not_reveal_arguments(api, make_queue):
    api.publish({"args": [SECRET], "kwargs": {"k": SECRET}}, *[{"args": [SECRET]}] * 3)
    jobs = api.claim(2)
    api.ack(jobs[0])
    api.post("fail", {"id": jobs[1]["id"], "token": jobs[1]["token"], "reason": "no"})
    told = [api.get(path).body for path in ("stats", "partitions", "minutes")]
    told.append(api.send("GET", "/queues").body)
    told.append(api.send("GET", "/metrics").body)
    told.append(api.send("GET", "/health").body)
    assert SECRET not in str(told)


def test_metrics_without_prometheus_client(api, monkeypatch):
    monkeypatch.setattr("vtrr_django.api.queries.METRICS", "vtrr_django.contrib.nothere.metrics")
    found = api.send("GET", "/metrics")
    assert found.status == 404
    assert "vtrr-django[metrics]" in found.body["error"]


def test_a_celery_message_is_not_revealed(api, queue):
    options = {"celery": json.dumps({"body": SECRET, "headers": {"argsrepr": SECRET}})}
    payload = json.dumps({"args": [], "kwargs": {}, "options": options})
    ids = put(queue.engine, *["acme"] * 4, payload=payload)
    completed, failed, _ = queue.lease(3)
    assert queue.ack(completed)
    assert queue.fail(failed, "no")
    found = [api.get(path) for path in ("stats", *(f"jobs/{job_id}" for job_id in ids))]
    assert {one.status for one in found} == {200}
    assert SECRET not in str([one.body for one in found])
