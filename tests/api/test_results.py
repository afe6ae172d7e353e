"""Reading a job's status and result, and reporting a result."""

import pytest

from tests.api.signing import staff
from tests.settings import MIDDLEWARE
from vtrr_django.api.queries import HIDDEN
from vtrr_django.redact import HIDDEN as REDACT_FAILED

pytestmark = pytest.mark.stores("sqlite")


def finish(api, **fields):
    api.publish({"id": "a/b"})
    [job] = api.claim()
    outcome = {"kind": "ack", "id": job["id"], "token": job["token"], **fields}
    assert api.post("finish", {"outcomes": [outcome]}).body["done"] == [True]
    return api.get("jobs/a/b").body


@pytest.mark.stores("sqlite", "redis")
def test_status(api):
    assert api.get("jobs/j").status == 404
    api.publish({"id": "j", "partition_key": "acme", "args": ["secret"]})
    assert api.get("jobs/j").body["status"] == "waiting"
    [job] = api.claim()
    assert api.get("jobs/j").body["status"] == "running"
    api.ack(job)
    body = api.get("jobs/j").body
    assert (body["status"], body["partition_key"], body["has_result"]) == (
        "completed",
        "acme",
        False,
    )
    assert "secret" not in str(body)


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (None, None),
        ({"token": "t0p", "n": 1}, {"token": "***", "n": 1}),
        (["t0p", 1], ["***", 1]),
        ("t0p", "***"),
        ({"explode": "t0p"}, REDACT_FAILED),
    ],
)
def test_results_are_redacted(api, settings, value, shown):
    def redact(task_name, args, kwargs):
        assert "explode" not in kwargs
        args = ["***" if arg == "t0p" else arg for arg in args]
        return args, {key: "***" if key == "token" else one for key, one in kwargs.items()}

    settings.VTRR = settings.VTRR | {"REDACT": redact}
    body = finish(api, result={"value": value})
    assert (body["has_result"], body["result"]) == (True, shown)


def test_a_typed_result_is_shown_as_plain_json(api):
    body = finish(api, result={"value": ["2026-01-02"], "types": {"0": "date"}})
    assert body["result"] == ["2026-01-02"]


def test_a_result_that_does_not_match_its_types_fails_its_job(api):
    assert finish(api, result={"value": "soon", "types": "date"})["status"] == "failed"


def test_a_result_that_is_too_large_fails_its_job(api, settings):
    settings.VTRR = settings.VTRR | {"MAX_RESULT_BYTES": 100}
    body = finish(api, result={"value": "x" * 100})
    assert body["status"] == "failed"
    assert "MAX_RESULT_BYTES" in body["reason"]


@pytest.mark.extended
@pytest.mark.stores("mariadb")
@pytest.mark.parametrize(
    "claim", [pytest.param({}, marks=pytest.mark.slow), {"claim": {"worker_id": "w"}}]
)
def test_a_result_that_the_store_rejects_fails_only_its_job(api, settings, claim):
    settings.VTRR = settings.VTRR | {"MAX_PAYLOAD_BYTES": 2**23, "MAX_RESULT_BYTES": 2**24}
    ids = api.publish({}, {}, {})
    values = ["small", "'" * 2**23]  # Escaping doubles it, to MariaDB's default limit.
    outcomes = [
        {"kind": "ack", "id": job["id"], "token": job["token"], "result": {"value": value}}
        for job, value in zip(api.claim(2), values, strict=True)
    ]
    response = api.post("finish", {"outcomes": outcomes, **claim})
    assert response.status == 200
    assert (response.body["done"], len(response.body["jobs"])) == ([True, True], len(claim))
    assert api.get(f"jobs/{ids[0]}").body["result"] == "small"
    assert "max_allowed_packet" in api.get(f"jobs/{ids[1]}").body["reason"]


@pytest.mark.parametrize(
    ("fields", "key"),
    [({"result": {"value": "t0p"}}, "result"), ({"kind": "fail", "reason": "t0p"}, "reason")],
)
def test_staff_need_the_permission_for_payloads(api, settings, fields, key):
    finish(api, **fields)
    settings.MIDDLEWARE, settings.VTRR = MIDDLEWARE, settings.VTRR | {"SECRET": "secret"}
    url = f"/{api.name}/jobs/a/b"
    assert staff("see_payloads").get(url).status_code == 403
    assert staff("view_queuestate").get(url).json()[key] == HIDDEN
    assert staff("view_queuestate", "see_payloads").get(url).json()[key] == "t0p"
