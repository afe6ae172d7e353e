"""Leases that are given out, renewed and ended over HTTP."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.api.api_client import Answer, Api
from tests.queues.limits.test_rates import advance_rate
from vtrr_django import get_queue
from vtrr_django.domain.job.refusals import SKIPPED_BASE

pytestmark = pytest.mark.stores("sqlite")

ODD_IDS = ["a/b", "a%2Fb", "100%", "what?x=1&y=2#z", "//", "..", "~!@$^*()+,;='\"<>[]{}|\\`"]


def expiry(job):
    return datetime.fromisoformat(job["lease_expires_at"])


def refused(answer: Answer) -> bool:
    """Return whether the answer is that of a lease that is not ours."""
    return answer.status == 409 and answer.body["done"] is False


@pytest.mark.stores("sqlite", "redis")
def test_a_claim_returns_every_field_of_the_job(api, queue):
    fields = {
        "args": [1],
        "kwargs": {"a": None},
        "partition_key": "acme",
        "weight": 3,
        "priority": 5,
        "msg_id": "m",
        "parent_id": "p",
    }
    [job_id] = api.publish(fields, task="shop.ship")
    [job] = api.claim()
    assert job.items() >= fields.items()
    assert (job["id"], job["queue"], job["task"]) == (job_id, queue.name, "shop.ship")
    assert (job["delivery_count"], job["timeouts"]) == (0, 0)
    left = (expiry(job) - datetime.fromisoformat(job["ready_at"])).total_seconds()
    assert 29 < left < 90  # LEASE_SECONDS, and what the test took
    assert api.claim() == []


@pytest.mark.parametrize(("largest", "most"), [(2**20, 32), (2**24, 2), (2**26, 1)])
def test_the_number_of_claimed_jobs_depends_on_the_payload_limit(
    make_queue, settings, largest, most
):
    queue = make_queue(MAX_PAYLOAD_BYTES=largest)
    api = Api(queue.name)
    api.publish(*[{}] * 40)
    claimed = api.claim(100)
    assert len(claimed) == most
    ends = [{"kind": "ack", "id": job["id"], "token": job["token"]} for job in claimed]
    body = {"outcomes": ends, "claim": {"worker_id": "w", "limit": 100}}
    assert len(api.post("finish", body).body["jobs"]) == min(most, 40 - most)


def test_a_lease_may_have_its_own_length(api, queue, store):
    api.publish({}, {})
    [short] = api.claim(visibility_timeout=5)
    [long] = api.claim(visibility_timeout=7200)
    apart = expiry(long) - expiry(short)
    assert timedelta(seconds=7100) < apart < timedelta(seconds=7300)
    store.advance(queue.name, 60)
    assert queue.reclaim() == 1
    assert refused(api.ack(short))
    assert api.ack(long).told == (200, {"done": True})


def test_an_ack_ends_a_lease_once(api, store, queue):
    api.publish({})
    [job] = api.claim()
    assert api.ack(job, runtime=12.5).told == (200, {"done": True})
    assert refused(api.ack(job))
    [row] = store.history(queue.name)["completed"]
    assert (row["id"], row["worker_id"], row["runtime"]) == (job["id"], "w", 12.5)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda token: token + "x",
        lambda token: "x" + token,
        lambda token: token.partition("~")[0],
        lambda token: "é" * 300,
    ],
)
def test_an_altered_token_is_refused(api, queue, spoil):
    api.publish({})
    [job] = api.claim()
    false = {**job, "token": spoil(job["token"])}
    assert refused(api.ack(false))
    assert refused(api.change(false, "release"))
    assert refused(api.change(false, "renew"))
    assert refused(api.post("fail", {"id": job["id"], "token": false["token"]}))
    lease = {"id": job["id"], "token": false["token"]}
    assert api.post("renew", {"leases": [lease]}).told == (200, {"done": [False]})
    ends = {"outcomes": [{"kind": "ack", **lease}]}
    assert api.post("finish", ends).told == (200, {"done": [False], "jobs": []})
    assert queue.depth().leased == 1
    assert api.ack(job).status == 200


def test_an_id_may_hold_any_printable_character(api):
    for job_id in ODD_IDS:
        api.publish({"id": job_id})
        [job] = api.claim()
        assert job["id"] == job_id
        assert api.change(job, "renew").told == (200, {"done": True})
        assert api.ack(job).told == (200, {"done": True})


# -- PATCH and fail ----------------------------------------------------------------


def test_a_snooze_uses_no_attempt_and_a_retry_one(api, queue, store):
    api.publish({})
    [job] = api.claim()
    assert api.change(job, "snooze", delay=100).told == (200, {"done": True})
    assert refused(api.change(job, "snooze"))
    assert queue.depth().scheduled == 1
    store.advance(queue.name, 101)
    [job] = api.claim()
    assert job["delivery_count"] == 0
    assert api.change(job, "retry", reason="no luck").told == (200, {"done": True})
    [job] = api.claim()
    assert job["delivery_count"] == 1
    assert refused(api.change({**job, "id": "another"}, "retry"))


def test_a_release_keeps_the_place(api):
    first, _ = api.publish({}, {})
    [job] = api.claim()
    assert api.change(job, "release").told == (200, {"done": True})
    [again] = api.claim()
    assert (again["id"], again["delivery_count"]) == (first, 0)


def test_a_renewal_extends_the_lease(api, queue, store):
    api.publish({}, {})
    one, other = api.claim(2)
    store.advance(queue.name, 20)
    assert api.change(one, "renew").told == (200, {"done": True})
    leases = [{"id": other["id"], "token": other["token"]}, {"id": "no", "token": other["token"]}]
    found = api.post("renew", {"leases": leases, "visibility_timeout": 500})
    assert found.told == (200, {"done": [True, False]})
    store.advance(queue.name, 20)
    assert queue.reclaim() == 0
    store.advance(queue.name, 100)
    assert queue.reclaim() == 1
    assert refused(api.change(one, "renew"))
    assert api.ack(other).status == 200


@pytest.mark.parametrize(
    ("action", "more"),
    [
        ("release", {"delay": 1}),
        ("renew", {"delay": 1}),
        ("snooze", {"visibility_timeout": 30}),
        ("ack", {}),
    ],
)
def test_an_action_refuses_the_fields_of_other_actions(api, action, more):
    api.publish({})
    [job] = api.claim()
    found = api.change(job, action, **more)
    assert (found.status, found.body["path"]) == (400, next(iter(more), "action"))
    assert api.ack(job).status == 200


def test_a_failure_is_stored_with_its_details(api, store, queue):
    api.publish({"partition_key": "acme"})
    [job] = api.claim()
    said = {
        "id": job["id"],
        "token": job["token"],
        "reason": "ValueError: bad \x00 thing",
        "error_class": "builtins.ValueError",
        "traceback": "Traceback\n" + "x" * 60_000,
        "runtime": 2.5,
    }
    assert api.post("fail", said).told == (200, {"done": True})
    assert refused(api.post("fail", said))
    [row] = store.history(queue.name)["failed"]
    assert (row["id"], row["error_class"]) == (job["id"], "builtins.ValueError")
    assert row["reason"] == "ValueError: bad � thing"
    assert len(row["traceback"]) == 50_000
    assert row["runtime"] == 2.5


# -- many at a time ----------------------------------------------------------------


def ends(*outcomes: tuple[str, dict[str, Any]], **more: Any) -> list[dict[str, Any]]:
    return [
        {"kind": kind, "id": job["id"], "token": job["token"], **more} for kind, job in outcomes
    ]


@pytest.mark.stores("sqlite", "redis")
def test_leases_end_and_begin_in_one_request(api, queue, store):
    api.publish(*({"id": f"j{n}"} for n in range(8)))
    jobs = api.claim(5)
    kinds = ("ack", "fail", "retry", "snooze", "release")
    outcomes = ends(*zip(kinds, jobs, strict=True))
    outcomes[2] |= {"delay": 50, "reason": "again", "error_class": "E", "traceback": "T"}
    outcomes[3] |= {"delay": 50}
    claim = {"worker_id": "w2", "limit": 2, "visibility_timeout": 600}
    found = api.post("finish", {"outcomes": [*outcomes, outcomes[0] | {"id": "x"}], "claim": claim})
    assert found.status == 200
    assert found.body["done"] == [True] * 5 + [False]
    assert [job["id"] for job in found.body["jobs"]] == ["j4", "j5"]
    history = store.history(queue.name)
    assert [row["id"] for row in history["completed"]] == ["j0"]
    assert [row["id"] for row in history["failed"]] == ["j1"]
    live = store.live(queue.name)
    assert {job_id: row["state"] for job_id, row in live.items()} == {
        "j2": "scheduled",
        "j3": "scheduled",
        "j4": "leased",
        "j5": "leased",
        "j6": "ready",
        "j7": "ready",
    }
    assert {live[job_id]["claimed_by"] for job_id in ("j4", "j5")} == {"w2"}


def test_the_first_outcome_of_a_lease_counts(api, queue, store):
    api.publish({}, {})
    one, other = api.claim(2)
    found = api.post("finish", {"outcomes": ends(("snooze", one), ("ack", one), ("ack", other))})
    assert found.told == (200, {"done": [True, False, True], "jobs": []})
    assert [row["id"] for row in store.history(queue.name)["completed"]] == [other["id"]]


def test_a_worker_may_name_an_old_lease_and_a_new_one_of_a_job(api, queue, store):
    api.publish({})
    [old] = api.claim()
    store.advance(queue.name, 60)
    [new] = api.claim()
    assert (new["id"], new["timeouts"]) == (old["id"], 1)
    found = api.post("finish", {"outcomes": ends(("ack", old), ("ack", new))})
    assert found.told == (200, {"done": [False, True], "jobs": []})


# -- what is counted ---------------------------------------------------------------


def test_a_lease_from_another_process_is_counted_for_its_tenant(api, queue):
    api.publish(*({"partition_key": "acme"} for _ in range(3)))
    jobs = api.claim(3)
    queue.measure()
    queue.recorder = type(queue.recorder)()  # as in a process that has not seen these leases
    api.ack(jobs[0], runtime=5)
    api.post("finish", {"outcomes": ends(("fail", jobs[1]), runtime=7)})
    lease = {"id": jobs[2]["id"], "token": jobs[2]["token"], "runtime": 11}
    api.post("renew", {"leases": [lease]})
    queue.measure()
    found = queue.figures.tenants()["acme"]
    assert (found.leases, found.completed, found.failed) == (3, 1, 1)
    assert found.worker_seconds == pytest.approx(23)


def test_workers_that_claim_or_renew_are_alive(api, queue):
    api.claim(worker_id="idle")
    api.publish({})
    [job] = api.claim(worker_id="busy")
    queue.measure()
    seen = {one.worker_id: one for one in queue.figures.workers()}
    assert {name: (one.jobs, one.holding) for name, one in seen.items()} == {
        "idle": (0, 0),
        "busy": (1, 1),
    }
    assert seen["idle"].leased_at is None
    queue.recorder = type(queue.recorder)()
    lease = {"id": job["id"], "token": job["token"]}
    api.post("renew", {"leases": [lease], "worker_id": "elsewhere"})
    queue.measure()
    [found] = [one for one in queue.figures.workers() if one.worker_id == "elsewhere"]
    assert (found.jobs, found.holding) == (0, 1)
    assert found.seen_at > timezone.now() - timedelta(minutes=5)


# -- what others wrote to the store ------------------------------------------------


@pytest.mark.stores("redis")
def test_a_payload_that_is_not_json_fails_only_its_job(api, queue, store):
    """As of vtrr-queue, whose json.dumps() writes NaN."""
    bad, good = api.publish({"args": ["bad"]}, {"args": ["good"]})
    client, keys = store._client(queue.name)
    spoilt = '{"task_name":"t","args":[NaN],"kwargs":{}}'
    client.hset(keys["task"], bad, spoilt)
    assert [job["id"] for job in api.claim(5)] == [good]
    [row] = store.history(queue.name)["failed"]
    assert row["id"] == bad
    assert "JSON" in row["reason"]


@pytest.mark.parametrize(
    ("concurrency", "status", "jobs"), [("1", 200, 1), (None, 200, 2), ("0", 400, 0), ("x", 400, 0)]
)
def test_a_claim_with_the_concurrency_header_is_one_batch(api, concurrency, status, jobs):
    api.publish(*[{"args": ["x" * 50_000]}] * 2)
    headers = {"HTTP_VTRR_CONCURRENCY": concurrency} if concurrency else {}
    found = api.send("POST", f"/{api.name}/claim", b'{"worker_id": "w", "limit": 2}', **headers)
    assert (found.status, len(found.body.get("jobs", []))) == (status, jobs)


@pytest.mark.parametrize(
    ("error", "runtime", "refunded"),
    [("JobExpired", 0, True), ("JobExpired", 0.1, False), ("Discard", 0, False)],
)
def test_only_a_failure_before_the_start_returns_its_rate(make_queue, error, runtime, refunded):
    api = Api(make_queue(RATE="1/h burst 2").name)
    api.publish({}, {}, {}, {})
    first, _ = api.claim(2)
    details = {"error_class": f"vtrr_django.exceptions.{error}", "runtime": runtime}
    failure = {"kind": "fail", "id": first["id"], "token": first["token"], **details}
    assert api.post("finish", {"outcomes": [failure]}).body["done"] == [True]
    advance_rate(get_queue(api.name), 60)
    assert len(api.claim()) == refunded


def test_a_clients_refusal_is_explained(api, queue):
    api.publish({})
    [job] = api.claim()
    snooze = {"kind": "snooze", "id": job["id"], "token": job["token"], "delay": 5}
    api.post("finish", {"outcomes": [snooze | {"reason": SKIPPED_BASE}]})
    assert "refused" in queue.explain(job["id"]).codes
    queue.measure()
    assert queue.figures.totals().unknown_at is not None


@pytest.mark.parametrize(("reason", "is_unknown"), [("unknown task name", True), ("busy", False)])
def test_a_released_clients_reason_reports_an_unknown_task(api, queue, reason, is_unknown):
    api.publish({})
    [job] = api.claim()
    snooze = {"kind": "snooze", "id": job["id"], "token": job["token"], "delay": 5}
    assert api.post("finish", {"outcomes": [snooze | {"reason": reason}]}).body["done"] == [True]
    queue.measure()
    assert (queue.figures.totals().unknown_at is not None) == is_unknown
