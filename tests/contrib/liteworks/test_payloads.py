"""What the file says of a job: payloads, partitions, times, numbers."""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from math import inf
from typing import Any

import pytest

from tests.contrib.liteworks.files import envelope
from tests.contrib.liteworks.helpers import apply, counts, drain, is_empty, refusal, rejected
from tests.management.output import line_with, numbers
from vtrr_django.models import FailedJob

pytestmark = pytest.mark.stores("sqlite")

# -- what jobs are ---------------------------------------------------------------------

FIELDS = {"to": "x"}


@pytest.mark.extended
@pytest.mark.parametrize(
    ("payload", "arguments"),
    [
        ({"type": "SendEmail", "data": FIELDS}, []),
        ({"type": "myapp.messages.SendEmail", "payload": FIELDS}, []),
        ({"message_type": "myapp.messages:SendEmail", "kwargs": FIELDS}, []),
        ({"__type__": "SendEmail", **FIELDS}, []),
        ({"__type__": "SendEmail", "message": FIELDS}, []),
        ({"type": "Mail", "data": FIELDS}, ["--map=Mail=SendEmail"]),
        ({"type": "Mail", "data": FIELDS}, ["--map=Mail=tests.contrib.liteworks.files.SendEmail"]),
        ({"type": "SendEmail", "data": FIELDS, "v": 1}, ["--type-key=type", "--data-key=data"]),
        ({"type": "SendEmail", **FIELDS}, ["--type-key=type"]),
        ({"t": "SendEmail", "d": FIELDS}, ["--type-key=t", "--data-key=d"]),
        ({"d": FIELDS}, ["--data-key=d", "--task=SendEmail"]),
        ({"type": "SendEmail", "d": FIELDS}, ["--data-key=d"]),
        (FIELDS, ["--task=SendEmail"]),
        (FIELDS, ["--task=tests.contrib.liteworks.files.SendEmail"]),
        ({"type": "SendEmail", "data": FIELDS}, ["--task=SendEmail"]),
    ],
    ids=str,
)
def test_envelopes(queue, file, payload, arguments):
    file.jobs({"payload": json.dumps(payload)}, {"payload": json.dumps(payload).encode()})
    apply(file, *arguments)
    assert [(job.task_name, job.kwargs) for job in drain(queue)] == [("SendEmail", FIELDS)] * 2


@dataclass
class Picture:
    type: str
    data: dict[str, Any]


def show(message: Picture) -> None: ...


def test_a_message_whose_fields_look_like_an_envelope(queue, file):
    queue.handler(show)
    fields = {"type": "png", "data": {"size": 3}}
    file.jobs({"payload": json.dumps(fields)})
    apply(file, "--task=Picture")
    assert [job.kwargs for job in drain(queue)] == [fields]


def test_the_task_selects_the_queue(make_queues, file):
    def deliver(self: Any, to: str) -> None: ...

    _, queue = make_queues({}, {})
    queue.task(deliver)
    file.jobs({"payload": json.dumps(FIELDS)})
    apply(file, "--task=deliver")
    assert [job.kwargs for job in drain(queue)] == [FIELDS]


def test_a_task_takes_the_fields_as_keywords(queue, file):
    def deliver(self: Any, to: str, copies: int = 1) -> None: ...

    task = queue.task(deliver)
    file.jobs({"payload": envelope("a", type_name="deliver")})
    apply(file)
    assert [(job.task_name, job.kwargs) for job in drain(queue)] == [(task.name, {"to": "a"})]
    file.jobs({"payload": envelope("a", type_name="deliver", other=1)})
    assert task.name in refusal(file)


@dataclass
class Even:
    number: int = 0

    def __post_init__(self) -> None:
        if self.number % 2:
            raise LookupError("odd")


def halve(message: Even) -> None: ...


@pytest.mark.extended
@pytest.mark.parametrize(
    ("payload", "arguments", "told"),
    [
        ({"type": "SendMail", "data": FIELDS}, [], "SendEmail"),
        ({"type": "SendMail", "data": FIELDS}, [], "--map"),
        (FIELDS, [], "--type-key"),
        ({"type": "SendEmail", "data": FIELDS, "v": 1}, [], "--type-key"),
        ({"type": "SendEmail", **FIELDS}, [], "--type-key"),
        (FIELDS, ["--type-key=type"], "'type'"),
        (FIELDS, ["--data-key=d", "--task=SendEmail"], "'d'"),
        ({"type": "Other", "data": FIELDS}, ["--task=SendEmail"], "--task"),
        ({"type": "SendEmail", "data": {}}, [], "SendEmail.to"),
        ({"type": "SendEmail", "data": {"to": 1}}, [], "SendEmail.to"),
        ({"type": "Even", "body": {"nr": 1}}, [], "Even"),  # None of the fields is known.
        ({"type": "Even", "data": {"number": 3}}, [], "LookupError"),
        ([1], [], "list"),
        ({}, [], "payload"),
    ],
    ids=str,
)
def test_payloads_that_are_not_understood(store, queue, file, payload, arguments, told):
    queue.handler(halve)
    [_, bad] = file.jobs({}, {"payload": json.dumps(payload)})
    said = refusal(file, *arguments)
    assert told in line_with(said, bad)
    assert ("jobs", 2) in rejected(said)
    assert "--skip-unreadable" in said
    assert is_empty(store, queue)


def test_unknown_fields_get_a_warning(queue, file, capsys):
    file.jobs(*[{"payload": envelope(old=1)}] * 3)
    apply(file)
    err = capsys.readouterr().err
    assert numbers(line_with(err, "SendEmail.old")) == [3]
    assert [job.kwargs["old"] for job in drain(queue)] == [1] * 3


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["--map=Mail"], "--map"),
        (["--map=A=SendEmail", "--task=SendEmail"], "--task"),
        (["--partition=a", "--partition-field=b"], "not allowed with"),
        (["--partition=" + "x" * 256], "--tenant"),
        (["--task=SendMail"], "SendEmail"),
        (["--map=Mail=SendMail"], "SendEmail"),
        (["--queue=emials"], "emials"),
    ],
)
def test_invalid_options(queue, file, arguments, told):
    file.jobs({})
    assert told in refusal(file, *arguments)


def test_a_process_that_knows_no_handler(make_queue, file, capsys):
    queue = make_queue(handler=None)
    file.jobs({})
    assert rejected(refusal(file)) == [("jobs", 1)]
    apply(file, "--map=SendEmail=Elsewhere")
    assert "Elsewhere" in capsys.readouterr().err
    assert [job.task_name for job in queue.lease()] == ["Elsewhere"]


def test_a_process_that_knows_no_handler_and_is_told_the_task(make_queue, file):
    queue = make_queue(handler=None)
    file.jobs({"payload": envelope(type_name="app.Elsewhere")})
    apply(file, "--task=Elsewhere")
    assert [job.task_name for job in queue.lease()] == ["Elsewhere"]


def test_a_name_that_two_tasks_have(queue, file):
    def send(self: Any, to: str) -> None: ...

    one = queue.task(send)
    send.__qualname__ = "other.send"
    two = queue.task(send)
    assert one.name != two.name
    file.jobs({"payload": envelope("a", type_name="send")})
    assert "--map" in refusal(file)
    apply(file, f"--map=send={two.name}")
    assert [job.task_name for job in drain(queue)] == [two.name]


def test_types_that_are_gone_are_fine_for_completed_jobs_only(queue, file):
    gone = {"payload": envelope(type_name="Gone")}
    file.add("completed_jobs", gone)
    assert counts(apply(file)) == [0, 0, 1]
    file.add("failed_jobs", gone)
    assert rejected(refusal(file)) == [("failed_jobs", 1)]


# -- whose they are --------------------------------------------------------------------


def test_partitions(queue, file):
    file.jobs(*({"payload": envelope(tenant=tenant)} for tenant in ("a", "b", "", "a")))
    file.add("failed_jobs", {"payload": envelope(tenant="c")})
    apply(file, "--partition-field=tenant")
    assert sorted(job.partition_key for job in drain(queue)) == ["", "a", "a", "b"]
    [letter] = FailedJob.objects.using(queue.config.database).filter(queue=queue.name)
    assert letter.partition_key == "c"


def test_a_partition_from_deep_inside(queue, file):
    file.jobs({"payload": envelope(user={"id": 17})})
    apply(file, "--tenant-field=user.id")
    assert [job.partition_key for job in drain(queue)] == ["17"]


def test_invalid_tenant_keys_are_refused(store, queue, file):
    values = [None, True, 1.5, [], "x" * 256, "a\x01"]
    file.jobs(*({"payload": envelope(user=value)} for value in values))
    lines = refusal(file, "--partition-field=user").splitlines()
    assert sum("payload.user" in line for line in lines) == len(values)
    assert is_empty(store, queue)


# -- times and numbers -----------------------------------------------------------------

DUE = datetime(2199, 1, 2, 3, 4, 5, 500_000, tzinfo=UTC)


def test_times_may_be_iso_strings_seconds_or_milliseconds(queue, file):
    values = [
        "2199-01-02T03:04:05.500000+00:00",
        "2199-01-02T05:04:05.5+02:00",
        "2199-01-02 03:04:05.500",
        "2199-01-02T03:04:05.500Z",
        b"2199-01-02T03:04:05.500Z",
        DUE.timestamp(),
        str(DUE.timestamp()),
        int(DUE.timestamp() * 1000),
        DUE.timestamp() * 1000,
    ]
    ids = file.jobs(*({"scheduled_at": value} for value in values))
    apply(file)
    assert [queue.job(job_id).ready_at for job_id in ids] == [DUE] * len(values)


INVALID_VALUES = {
    "scheduled_at": [
        None,
        "soon",
        "",
        inf,
        "nan",
        -1,
        1e18,
        2**62,
        "0001-01-01T00:00:00+14:00",
        b"\xff",
    ],
    "delivery_count": [-1, 2**31, 1.5, "one"],
    "msg_id": ["x" * 256, "a\x00b", b"\xff"],
    "id": [None, "", b"\xff\xfe"],
}


@pytest.mark.parametrize("column", INVALID_VALUES)
def test_invalid_values_are_reported_with_their_row_and_column(store, queue, file, column):
    ids = file.jobs(*({column: value} for value in INVALID_VALUES[column]))
    lines = [line for line in refusal(file).splitlines() if f"{column}:" in line]
    assert sorted(rejected("\n".join(lines))) == [("jobs", row + 1) for row in range(len(ids))]
    assert is_empty(store, queue)


@pytest.mark.parametrize(
    ("table", "column"),
    [
        ("failed_jobs", "failed_at"),
        ("completed_jobs", "completed_at"),
        ("failed_jobs", "claimed_at"),
    ],
)
def test_history_that_is_not_understood(store, queue, file, table, column):
    file.jobs({})
    file.add(table, {column: "?"})
    assert rejected(refusal(file)) == [(table, 1)]
    assert is_empty(store, queue)
    assert counts(apply(file, "--skip-unreadable")) == [1, 0, 0]


def test_reasons_and_workers_may_be_anything(store, queue, file):
    file.add("failed_jobs", {"reason": "a\x00" + "y" * 5000}, {"reason": None})
    file.add("completed_jobs", {"worker_id": b"\xff" * 300})
    apply(file)
    first, second = store.history(queue.name)["failed"]
    assert (len(first["reason"]), len(first["traceback"])) == (1000, 5002)
    assert (second["reason"], second["traceback"]) == ("", "")
    [done] = store.history(queue.name)["completed"]
    assert len(done["worker_id"]) == 255
