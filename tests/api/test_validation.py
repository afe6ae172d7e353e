"""Invalid requests get a short error that names the field. Extreme valid ones are accepted."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.api.api_client import Api

pytestmark = pytest.mark.stores("sqlite")

DEEP_31 = "[" * 31 + "]" * 31
BIG = 1001
SQL = "' OR 1=1; -- %s %(x)s \\ \" ?"


def job(args: str = "[]", **more: Any) -> bytes:
    """Return a job whose ``args`` are a text that need not be JSON."""
    told = json.dumps({"task": "t", **more})
    return f'{told[:-1]}, "args": {args}}}'.encode()


BODIES = {
    "nothing": b"",
    "nested 31 deep": job(f"[{DEEP_31}]"),
    # Python 3.14 parses this, and older versions raise RecursionError.
    "nested 40,000 deep": job("[" * 40_000 + "]" * 40_000),
    "NUL": job(r'["\u0000"]'),
    "NUL in a key": job(r'[{"a\u0000": 1}]'),
    "lone surrogate": job(r'["\ud800"]'),
    "lone surrogate in a key": job(r'[{"\udfff": 1}]'),
    "lone surrogate as a field": rb'{"task": "t", "\ud800": 1}',
    "too big": job(f'["{"x" * BIG}"]'),
    "too big in bytes": job(f'["{"é" * (BIG // 2)}"]'),
    "too many, too small": job("[" + "1," * BIG + "1]"),
}
"""Invalid jobs. Malformed JSON is tested in test_parsing.py."""

NAMES: dict[str, Any] = {
    "number": -1.5,
    "true": True,
    "list": ["a"],
    "object": {},
    "empty": "",
    "NUL": "a\x00b",
    "control": "a\x1fb",
    "C1 control": "a\x85b",
    "surrogate": "a\ud800b",
    "too long": "x" * 256,
    "huge": "x" * 1_000_000,
}

NUMBERS: dict[str, Any] = {
    "text": "1",
    "true": True,
    "list": [],
    "object": {},
    "negative": -1,
    "huge": 10**30,
    "huge float": 1e300,
    "4,000 digits": int("9" * 4000),
}


def _wrong(path: str, name: str, values: dict[str, Any], **others: Any) -> Iterator[Any]:
    for what, value in values.items():
        yield f"{path} {name} {what}", path, {**others, name: value}


LEASE = {"id": "x", "token": "x"}
OUTCOME = {"kind": "ack", **LEASE}

FIELDS: list[tuple[str, str, dict[str, Any]]] = [
    *_wrong("jobs", "task", NAMES),
    *_wrong("jobs", "partition_key", {k: v for k, v in NAMES.items() if v != ""}, task="t"),
    *_wrong("jobs", "msg_id", NAMES, task="t"),
    *_wrong("jobs", "id", NAMES | {"space": "a b", "accent": "é", "65": "x" * 65}, task="t"),
    *_wrong("jobs", "parent_id", NAMES, task="t"),
    *_wrong("jobs", "weight", NUMBERS | {"zero": 0, "half": 0.5, "most": 1_000_001}, task="t"),
    *_wrong("jobs", "priority", NUMBERS | {"negative": -101, "half": 0.5}, task="t"),
    *_wrong("jobs", "delay", NUMBERS | {"eleven years": 350_000_000}, task="t"),
    *_wrong(
        "jobs",
        "scheduled_at",
        NAMES
        | {
            "naive": "2030-01-01T00:00:00",
            "a date": "2030-01-01",
            "year 0": "0000-01-01T00:00:00Z",
            "year 1": "0001-01-01T00:00:00+23:59",
            "year 9999": "9999-12-31T23:59:59-23:59",
            "year 1900": "1900-01-01T00:00:00Z",
            "year 2200": "2200-01-01T00:00:00Z",
            "month 13": "2030-13-01T00:00:00Z",
            "far away": "2030-01-01T00:00:00+99:99",
        },
        task="t",
    ),
    *_wrong("jobs", "args", {"text": "a", "object": {}, "number": 1, "false": False}, task="t"),
    *_wrong("jobs", "kwargs", {"text": "a", "list": [], "number": 0, "false": False}, task="t"),
    *_wrong("jobs", "nothing", {"that there is": 1, "null": None}, task="t"),
    *_wrong("jobs", "jobs", {"text": "a", "object": {}, "empty": [], "501": [{"task": "t"}] * 501}),
    *_wrong("jobs", "jobs", {"null": [None], "text": ["a"], "list": [[]]}),
    *_wrong("claim", "worker_id", NAMES),
    *_wrong("claim", "limit", NUMBERS | {"zero": 0, "101": 101, "half": 0.5}, worker_id="w"),
    *_wrong("claim", "visibility_timeout", NUMBERS | {"86,401": 86_401, "0": 0}, worker_id="w"),
    *_wrong("claim", "wait", NUMBERS | {"21": 21}, worker_id="w"),
    *_wrong("finish", "outcomes", {"text": "a", "101": [OUTCOME] * 101, "null": [None]}),
    *_wrong("finish", "claim", {"text": "a", "list": [], "empty": {}}, outcomes=[]),
    *_wrong("renew", "leases", {"text": "a", "empty": [], "1,001": [LEASE] * 1001}),
    *_wrong("renew", "visibility_timeout", NUMBERS | {"86,401": 86_401}, leases=[LEASE]),
    *_wrong("renew", "worker_id", NAMES, leases=[LEASE]),
    *_wrong("fail", "id", NAMES, token="x"),
    *_wrong("fail", "token", NAMES | {"NUL": 1, "control": 1, "C1 control": 1, "too long": 1},
            id="x"),
    *_wrong("fail", "runtime", NUMBERS, **LEASE),
    *_wrong("fail", "reason", {"number": 1, "list": [], "surrogate": "\ud800"}, **LEASE),
    *_wrong("jobs/x", "delay", NUMBERS, action="snooze", token="x"),
    *_wrong("jobs/x", "action", {"other": "delete", "list": [], "none": None}, token="x"),
    *_wrong("pause", "partition_key", {k: v for k, v in NAMES.items() if v != ""}),
    *_wrong("resume", "partition_key", {k: v for k, v in NAMES.items() if v != ""}),
    *_wrong("requeue", "ids", {"text": "a", "empty": [], "1,001": ["a"] * 1001, "space": ["a b"]}),
    *_wrong("requeue", "limit", NUMBERS | {"zero": 0, "1,001": 1001}),
]  # fmt: skip
"""What was asked, its path and its body."""

QUERIES = [
    *(f"partitions?limit={value}" for value in ("0", "1001", "")),
    *(f"partitions?partition_key={value}" for value in ("%00", "x" * 256, "a%0Ab", "%ED%A0%80%00")),
    *("stats?x=1", "minutes?limit=1"),
    "jobs/x?token=",
    "jobs/x",
    *("jobs/x?token=x&runtime=-1", "jobs/x?token=x&runtime=1e99", "jobs/x?token=x&runtime=nan"),
    *(
        "jobs/a%20b?token=x",
        "jobs/a%00b?token=x",
        "jobs/a%0Ab%0D?token=x",
        f"jobs/{'x' * 65}?token=x",
    ),
    *(f"jobs/x?token={'x' * 2049}", "jobs/x?token=%ED%A0%80&token=x"),
]
"""Of a GET, or of a DELETE for ``jobs/``."""


def test_bodies(make_queue):
    api = Api(make_queue(MAX_PAYLOAD_BYTES=BIG - 1).name)
    for name, body in BODIES.items():
        answer = api.send("POST", f"/{api.name}/jobs", body)
        assert answer.status == 400, name
        check(answer.body)
    assert api.get("stats").body["ready"] == 0


@pytest.mark.extended
def test_fields(api):
    for name, path, body in FIELDS:
        answer = api.ask("PATCH" if path == "jobs/x" else "POST", path, body)
        assert answer.status == 400, name
        assert answer.body["path"].startswith(name.split()[1]), name
        check(answer.body)
    stats = api.get("stats").body
    assert stats["ready"] == stats["scheduled"] == stats["failed"] == 0


@pytest.mark.parametrize(
    ("route", "body", "path", "hint"),
    [
        ("claim", {"worker": "w"}, "worker", "worker_id"),
        ("finish", {"outcomes": [], "claim": {"limt": 1}}, "claim.limt", "limit"),
        ("jobs", {"jobs": [{"task": "t", "tenant": "a"}]}, "jobs[0].tenant", "partition_key"),
    ],
)
def test_an_unknown_key_gets_a_suggestion(api, route, body, path, hint):
    error = api.post(route, body).body
    assert error["path"] == path
    assert error["error"].endswith(f"Did you mean {hint!r}?")


@pytest.mark.parametrize(
    ("route", "body"),
    [
        ("jobs", {"kwargs": {"password": "hunter2"}}),
        ("jobs", {"task": "t", "args": "hunter2"}),
        ("jobs", {"task": "t", "options": {"context": {"value": "hunter2"}}}),
        ("jobs", {"jobs": ["hunter2"]}),
        ("finish", {"outcomes": [OUTCOME | {"result": "hunter2"}]}),
        ("fail", {"id": "x", "token": "hunter2" * 1000}),
    ],
)
def test_an_error_does_not_quote_a_payload_or_a_token(api, route, body):
    answer = api.post(route, body)
    assert answer.status == 400
    assert "hunter2" not in json.dumps(answer.body)


def test_queries(api):
    for query in QUERIES:
        answer = api.send("DELETE" if query.startswith("jobs/") else "GET", f"/{api.name}/{query}")
        assert answer.status == 400, query
        check(answer.body)


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_extreme_values_come_back_unchanged(api):
    ready = [
        {"id": "!" * 64, "partition_key": "\U0001f600" * 255, "msg_id": "m" * 255},
        {"id": "a", "args": [10**4299, -(10**4299), 5e-324, 1.7976931348623157e308, -0.0]},
        {"id": "b", "kwargs": {"\u2028": "\ufffe\uffff\x01", "": [{}, [], "\U0010ffff"]}},
        {"id": "c", "args": json.loads("[" * 30 + "]" * 30)},
        {"id": "f", "args": [2**63, -(2**70), 0.1, True, "\U0001f680\u0301", SQL]},
        {"id": "d", "weight": 1_000_000, "priority": 100, "task": "é" * 255},
    ]
    api.publish(*ready, {"id": "e", "scheduled_at": "1970-01-01T00:00:00.000001+00:00"})
    api.publish({"scheduled_at": "2199-12-31T23:59:59Z"}, {"delay": 315_576_000})

    claimed = {job["id"]: job for job in api.claim(10, worker_id="é" * 255)}

    for sent in ready:
        assert repr({name: claimed[sent["id"]][name] for name in sent}) == repr(sent)
    assert [api.ack(job).status for job in claimed.values()] == [200] * 7
    assert api.get("stats").body["scheduled"] == 2


def check(body: Any) -> None:
    """Check the shape and size of an error response."""
    assert isinstance(body["error"], str)
    assert len(body["error"]) < 1000
    assert body.keys() <= {"error", "path"}
    assert len(body.get("path", "")) < 500
