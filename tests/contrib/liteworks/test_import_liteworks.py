"""Importing a liteworks file."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from django.test import override_settings

from tests.contrib.liteworks.files import START, envelope
from tests.contrib.liteworks.helpers import apply, call, counts, drain, is_empty
from tests.management.output import line_with, numbers
from vtrr_django.models import CompletedJob
from vtrr_django.signals import job_enqueued

pytestmark = pytest.mark.stores("sqlite")

# -- what is taken over ----------------------------------------------------------------


def test_a_dry_run_says_what_there_is_and_writes_nothing(store, queue, file):
    file.jobs({}, {}, {"payload": envelope(type_name="app.messages.SendEmail")})
    file.add("failed_jobs", {})
    file.add("completed_jobs", {}, {"payload": envelope(type_name="Gone")})
    before = file.path.read_bytes()
    told = call(file)
    assert [line.split() for line in told.splitlines()[1:-1]] == [
        ["jobs", "SendEmail", "3", "3", "0", "0"],
        ["failed_jobs", "SendEmail", "1", "1", "0", "0"],
        ["completed_jobs", "SendEmail", "1", "1", "0", "0"],
        ["completed_jobs", "Gone", "1", "1", "0", "0"],
    ]
    assert "--apply" in told
    assert counts(told) == [3, 1, 2]
    assert is_empty(store, queue)
    assert file.path.read_bytes() == before


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_waiting_jobs_keep_their_fields(store, queue, file):
    due = datetime.now(UTC) + timedelta(days=1)
    ids = file.jobs(
        {"payload": envelope("ü@\N{ROCKET}"), "msg_id": "m-1", "delivery_count": 2},
        {"claimed_by": "w-1", "claimed_at": START.timestamp(), "parent_id": "p-1"},
        {"scheduled_at": due.isoformat(), "msg_id": "m-3"},
    )
    assert counts(apply(file)) == [3, 0, 0]
    live = store.live(queue.name)
    assert [live[job_id]["state"] for job_id in ids] == ["ready", "ready", "scheduled"]
    assert [live[job_id]["claimed_by"] for job_id in ids] == [None] * 3
    info = queue.job(ids[2])
    assert info is not None
    assert info.ready_at is not None
    assert abs(info.ready_at - due) < timedelta(milliseconds=1)
    first, second = queue.lease(3)
    assert (first.id, first.task_name, first.partition_key) == (ids[0], "SendEmail", "")
    assert (first.args, first.kwargs) == ([], {"to": "ü@\N{ROCKET}"})
    assert (first.msg_id, first.delivery_count, first.parent_id) == ("m-1", 2, None)
    assert (second.id, second.parent_id, second.delivery_count) == (ids[1], "p-1", 0)


@pytest.mark.stores("sqlite", "redis")
def test_jobs_run_in_the_order_in_which_liteworks_would_run_them(queue, file, small_chunks):
    at = START.timestamp()
    ids = file.jobs(*({"scheduled_at": at - (7 * i) % 10, "created_at": at} for i in range(10)))
    apply(file)
    due = {job_id: at - (7 * i) % 10 for i, job_id in enumerate(ids)}
    assert [job.id for job in drain(queue)] == sorted(ids, key=lambda job_id: due[job_id])


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_history_is_imported(store, queue, file):
    at = START.timestamp()
    trace = "Traceback (most recent call last):\n  File x\nValueError: no"
    failed = file.add(
        "failed_jobs",
        {"reason": trace, "delivery_count": 3, "msg_id": "m", "failed_at": at + 90},
        {"reason": "plain", "failed_at": at + 80, "claimed_by": "w-9", "claimed_at": at + 75},
    )
    [done] = file.add(
        "completed_jobs",
        {"worker_id": "w-1", "claimed_at": at + 10, "completed_at": at + 12.5, "parent_id": "p"},
    )
    apply(file)
    history = store.history(queue.name)
    second, first = history["failed"]
    assert [first["id"], second["id"]] == failed
    assert (first["reason"], first["traceback"]) == ("ValueError: no", trace)
    assert (first["delivery_count"], first["msg_id"], first["runtime"]) == (3, "m", None)
    assert first["failed_at"] == START + timedelta(seconds=90)
    assert (second["reason"], second["traceback"], second["worker_id"]) == ("plain", "", "w-9")
    assert (second["runtime"], second["claimed_at"]) == (5.0, START + timedelta(seconds=75))
    [row] = history["completed"]
    assert (row["id"], row["worker_id"], row["runtime"], row["parent_id"]) == (
        done,
        "w-1",
        2.5,
        "p",
    )
    assert row["completed_at"] == START + timedelta(seconds=12.5)
    assert json.loads(row["payload"]) == {"args": [], "kwargs": {"to": "a@b.c"}}
    assert store.live(queue.name) == {}
    assert set(queue.requeue()) == set(failed)
    assert {(job.id, job.delivery_count) for job in drain(queue)} == {(i, 0) for i in failed}


@pytest.mark.stores("sqlite", "mariadb")
def test_history_without_time_zones(queue, file, settings):
    file.add("failed_jobs", {})
    file.add("completed_jobs", {"claimed_at": START.timestamp()})
    with override_settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"):
        apply(file)
    [row] = CompletedJob.objects.using(queue.config.database).filter(queue=queue.name)
    assert row.claimed_at is not None
    local = START.replace(tzinfo=None) + timedelta(hours=9)
    assert row.claimed_at.replace(tzinfo=None) == local


def test_listeners_hear_of_the_jobs(queue, file, listen):
    receiver = listen(job_enqueued, queue)
    ids = file.jobs({}, {})
    apply(file)
    apply(file)
    assert [one for sent in receiver.call_args_list for one in sent.kwargs["ids"]] == ids


# -- retention -------------------------------------------------------------------------


def test_no_completed_jobs_where_none_are_kept(store, make_queue, file, capsys):
    queue = make_queue(COMPLETED_RETENTION=0)
    file.add("completed_jobs", {})
    assert counts(apply(file)) == [0, 0, 0]
    assert "COMPLETED_RETENTION" in capsys.readouterr().err
    assert store.history(queue.name)["completed"] == []


def test_history_beyond_the_retention_gets_a_warning(make_queue, file, capsys):
    make_queue(COMPLETED_RETENTION=1, FAILED_RETENTION=2)
    file.add("completed_jobs", {}, {})
    file.add("failed_jobs", {}, {}, {})
    call(file)
    err = capsys.readouterr().err
    assert 1 in numbers(line_with(err, "COMPLETED_RETENTION"))
    assert 2 in numbers(line_with(err, "FAILED_RETENTION"))


# -- the command -----------------------------------------------------------------------


def test_quiet(queue, file, capsys):
    file.jobs({"claimed_by": "w"})
    assert apply(file, "--verbosity=0") == ""
    assert capsys.readouterr().err == ""
    assert len(queue.lease()) == 1


@pytest.mark.stores(slow=["sqlite", "postgres", "mariadb", "redis"])
def test_many_large_rows_are_imported(store, queue, file):
    """MariaDB takes no statement over 16 MiB, unless told otherwise."""
    large = {"payload": envelope("x" * 900_000)}
    ids = {table: file.add(table, *[large] * 20) for table in ("jobs", "failed_jobs")}
    apply(file)
    assert sorted(store.live(queue.name)) == sorted(ids["jobs"])
    failed = store.history(queue.name)["failed"]
    assert [row["id"] for row in failed] == ids["failed_jobs"]
    assert min(len(row["payload"]) for row in failed) > 900_000


def test_a_mistyped_tenant_gets_a_warning(queue, file, capsys):
    file.jobs({})
    apply(file, "--partition=acme")

    call(file, "--partition=Acme")

    assert "Did you mean 'acme'?" in capsys.readouterr().err
