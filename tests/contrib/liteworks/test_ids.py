"""Ids and msg_ids of liteworks, here."""

import json
import os

import pytest
from django.core.management import CommandError

from tests.contrib.liteworks.files import File, SendEmail, envelope
from tests.contrib.liteworks.helpers import (
    apply,
    call,
    counts,
    drain,
    imported,
    is_empty,
    refusal,
    rejected,
)
from tests.management.output import line_with, numbers

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite")]


@pytest.mark.stores("sqlite", "redis")
def test_a_msg_id_that_is_known_here_stands_for_the_job(store, queue, file):
    mine = queue.publish(SendEmail("here"), msg_id="m")
    file.jobs({"msg_id": "m"}, {"msg_id": "n"})
    assert counts(apply(file)) == [1, 0, 0]
    assert mine in store.live(queue.name)
    assert len(store.live(queue.name)) == 2


def test_jobs_that_share_a_msg_id_are_all_imported(queue, file, capsys):
    ids = file.jobs({"msg_id": "m"}, {"msg_id": "m"}, {"msg_id": "n"}, {"msg_id": "m"})
    file.add("completed_jobs", {"msg_id": "n"})
    apply(file)
    assert numbers(line_with(capsys.readouterr().err, "msg_id")) == [2]
    assert [(job.id, job.msg_id) for job in drain(queue)] == list(
        zip(ids, ["m", None, "n", None], strict=True)
    )


def test_tenants_keep_the_same_msg_id(queue, file):
    file.jobs(*({"msg_id": "m", "payload": envelope(tenant=tenant)} for tenant in "ab"))
    apply(file, "--partition-field=tenant")
    assert {job.partition_key: job.msg_id for job in drain(queue)} == {"a": "m", "b": "m"}


def test_numeric_ids_get_the_name_of_their_queue(store, make_queue, tmp_path):
    queue = make_queue()
    files = [File(tmp_path, f"{name}.db") for name in ("emails", "reports")]
    for one in files:
        one.jobs({"id": 1}, {"id": 2, "parent_id": 1}, {"id": "3"})
        one.add("failed_jobs", {"id": 4})
        apply(one)
        apply(one)
    expected = [f"{name}-{i}" for name in ("emails", "reports") for i in (1, 2, 3)]
    jobs = drain(queue)
    assert [job.id for job in jobs] == expected
    assert jobs[1].parent_id == "emails-1"
    letters = {row["id"] for row in store.history(queue.name)["failed"]}
    assert letters == {"emails-4", "reports-4"}
    assert counts(apply(files[1], "--source=reports")) == [0, 0, 0]
    assert counts(call(files[1], "--source=other")) == [3, 1, 0]


def test_invalid_ids_get_stable_replacements(queue, file, capsys):
    odd = ["with space", "ümlaut", "x" * 65, "new\nline", "9" * 60]
    ids = file.jobs({"id": "a/b?c"}, *({"id": one, "parent_id": odd[0]} for one in odd))
    apply(file)
    assert "with space" in capsys.readouterr().err
    assert counts(apply(file)) == [0, 0, 0]
    jobs = drain(queue)
    assert jobs[0].id == ids[0]
    assert len({job.id for job in jobs}) == 6
    assert all(len(job.id) <= 64 and job.id.isascii() for job in jobs)
    assert {job.parent_id for job in jobs[1:]} == {jobs[1].id}


def test_history_rows_of_jobs_that_ran_again_are_skipped(store, queue, file):
    file.jobs({"id": "back", "payload": envelope("b")})
    file.add("completed_jobs", {"id": "done", "payload": envelope("d")})
    file.add(
        "failed_jobs",
        {"id": "back", "payload": envelope("b")},
        {"id": "done", "payload": envelope("d")},
        {"id": "dead"},
    )
    assert counts(apply(file)) == [1, 1, 1]
    assert [row["id"] for row in store.history(queue.name)["failed"]] == ["dead"]
    assert [job.id for job in drain(queue)] == ["back"]


def test_different_jobs_with_one_id_are_all_imported(store, queue, file):
    file.jobs({"id": 1, "payload": envelope("new")})
    file.add("failed_jobs", {"id": 1, "payload": envelope("old")}, {"id": 2})
    file.add(
        "completed_jobs",
        {"id": 1, "payload": envelope("older")},
        {"id": 2, "payload": envelope("done")},
        {"id": 3},
        {"id": 3},
    )
    for _ in range(2):
        apply(file)
    assert list(store.live(queue.name)) == ["emails-1"]
    history = store.history(queue.name)
    assert (len(history["failed"]), len(history["completed"])) == (2, 4)
    completed = [row["id"] for row in history["completed"]]
    assert completed[1] == "emails-2"
    assert all(job_id.startswith("liteworks-") for job_id in completed[2:])


@pytest.mark.stores("sqlite", "redis")
def test_an_id_of_a_different_job_here_is_refused(store, queue, file):
    queue.publish(SendEmail("other"), id="mine")
    file.jobs({"id": "mine"}, {})
    told = refusal(file)
    assert rejected(told) == [("jobs", 1)]
    assert len(store.live(queue.name)) == 1
    assert counts(apply(file, "--skip-unreadable")) == [1, 0, 0]


def test_two_waiting_jobs_of_one_id_are_refused(store, queue, file):
    file.jobs({"id": "twice"}, {"id": "twice"})
    assert rejected(refusal(file)) == [("jobs", 1), ("jobs", 2)]
    assert is_empty(store, queue)


# -- two ids that would be one here ----------------------------------------------------


@pytest.mark.parametrize(
    ("table", "ids"),
    [
        ("jobs", (17, "emails-17")),
        ("failed_jobs", ("emails-17", 17)),
        ("completed_jobs", (17, "emails-17")),
    ],
)
def test_colliding_ids_are_reported_before_anything_is_written(store, queue, file, table, ids):
    file.add(table, *({"id": one, "payload": envelope(str(one))} for one in ids), {"id": "own"})
    for arguments in ([], ["--apply"]):
        with pytest.raises(CommandError) as error:
            call(file, *arguments)
        told = str(error.value)
        assert rejected(told) == [(table, 2)]
        assert "--source" in line_with(told, "emails-17")
    assert sum(counts(call(file, "--source=mails"))) == 3
    assert is_empty(store, queue)
    apply(file, "--skip-unreadable")
    assert imported(queue) == {"emails-17", "own"}
    apply(file, "--skip-unreadable")
    history = store.history(queue.name)
    jobs = [(job.id, job.kwargs["to"]) for job in drain(queue)]
    for row in (*history["failed"], *history["completed"]):
        jobs.append((row["id"], json.loads(row["payload"])["kwargs"]["to"]))
    assert dict(jobs) == {"emails-17": str(ids[0]), "own": "a@b.c"}
    assert len(jobs) == 2


def test_ids_that_collide_across_tables(store, queue, file):
    """What has the same id in the file, too, is the same job, as ever."""
    file.jobs({"id": 17})
    file.add("failed_jobs", {"id": "emails-17"}, {"id": 17, "payload": envelope("old")})
    file.add("completed_jobs", {"id": "17", "payload": envelope("older")})
    told = refusal(file)
    assert rejected(told) == [("failed_jobs", 1)]
    assert counts(apply(file, "--skip-unreadable")) == [1, 1, 1]
    assert list(store.live(queue.name)) == ["emails-17"]


def test_an_id_that_is_the_digest_of_another_one(queue, file):
    file.jobs({"id": "with space"})
    apply(file)
    [job] = drain(queue)
    file.jobs({"id": job.id, "payload": envelope("other")})
    assert rejected(refusal(file)) == [("jobs", 2)]


def test_a_row_that_is_refused_for_another_reason_takes_no_id(queue, file):
    file.jobs({"id": 17, "msg_id": "m", "parent_id": b"\xff"}, {"id": "emails-17", "msg_id": "m"})
    told = refusal(file)
    assert rejected(told) == rejected(line_with(told, "parent_id")) == [("jobs", 1)]
    apply(file, "--skip-unreadable")
    assert [(job.id, job.msg_id) for job in drain(queue)] == [("emails-17", "m")]


def test_a_file_name_that_is_not_utf8(queue, tmp_path):
    file = File(tmp_path, os.fsdecode(b"\xff.db"))
    file.jobs({"id": 17}, {"id": "own"})
    apply(file)
    assert len(drain(queue)) == 2
