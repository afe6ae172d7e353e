"""Importing a file again, after a crash, and concurrently."""

from __future__ import annotations

import signal
import sqlite3
import threading
from contextlib import closing, nullcontext, suppress
from datetime import timedelta
from typing import Any

import pytest
from django.db import connections

from tests.aging import age_history
from tests.contrib.liteworks.files import SMALL_CHUNK, File, envelope
from tests.contrib.liteworks.helpers import apply, call, counts, drain, imported, refusal, rejected
from tests.races.threads import Background, Halt, together
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django import Queue
from vtrr_django.contrib.liteworks.importer import Importer
from vtrr_django.contrib.liteworks.report import Status
from vtrr_django.contrib.liteworks.rows import ImportOptions
from vtrr_django.contrib.liteworks.source import open_file
from vtrr_django.db.store import Conflict
from vtrr_django.models import ImportedJob

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite")]

TABLES = ["jobs", "failed_jobs", "completed_jobs"]
ROLES = "tests.contrib.liteworks.roles"


@pytest.mark.stores("sqlite", "postgres", "mariadb", "redis")
def test_a_second_import_adds_only_new_rows(store, queue, file):
    ids = file.jobs({}, {"msg_id": "m"})
    file.add("failed_jobs", {})
    file.add("completed_jobs", {})
    apply(file)
    before = store.live(queue.name), store.history(queue.name)
    assert counts(apply(file)) == [0, 0, 0]
    assert (store.live(queue.name), store.history(queue.name)) == before
    ids += file.jobs({})
    assert counts(call(file)) == [1, 0, 0]
    assert counts(apply(file)) == [1, 0, 0]
    assert [job.id for job in drain(queue)] == ids


@pytest.mark.parametrize(("store", "retention"), [("sqlite", 1), ("redis", 0)], indirect=["store"])
def test_finished_jobs_are_not_imported_again_after_pruning(store, make_queue, file, retention):
    queue = make_queue(COMPLETED_RETENTION=retention, FAILED_RETENTION=0)
    ids = file.jobs(*[{}] * 5)
    file.add("failed_jobs", {})
    apply(file)
    assert [job.id for job in drain(queue)] == ids
    store.age(queue.name)
    queue.prune()
    history = store.history(queue.name)
    assert (len(history["completed"]), history["failed"]) == (retention, [])
    assert counts(apply(file)) == [0, 0, 0]
    assert drain(queue) == []
    if retention:  # The queue remembers the ids of pruned jobs for a day.
        assert counts(call(file, "--again")) == [0, 1, 0]
        age_history(queue.name, seconds=timedelta(days=1).total_seconds())
        queue.prune()
    assert counts(call(file, "--again")) == [5 - retention, 1, 0]


def test_purged_jobs_are_imported_with_again(queue, file):
    ids = file.jobs({}, {}, {})
    apply(file, "--partition=wrong")
    queue.ack(queue.lease()[0])
    assert queue.purge() == 2
    assert counts(apply(file, "--tenant=right")) == [0, 0, 0]
    # The one that ran is in the history, as a job of another tenant: said, not overwritten.
    assert ids[0] in refusal(file, "--again", "--tenant=right")
    assert counts(apply(file, "--again", "--tenant=right", "--skip-unreadable")) == [2, 0, 0]
    assert [(job.id, job.partition_key) for job in drain(queue)] == [
        (job_id, "right") for job_id in ids[1:]
    ]


def test_a_job_that_has_since_completed_in_liteworks_is_not_imported_twice(store, queue, file):
    [job_id] = file.jobs({"created_at": 7})
    apply(file)
    with closing(sqlite3.connect(file.path)) as raw, raw:
        raw.execute("DELETE FROM jobs")
    file.add("completed_jobs", {"id": job_id, "created_at": 7})
    assert counts(apply(file)) == [0, 0, 0]
    assert store.history(queue.name)["completed"] == []


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize(
    "run", [True, pytest.param(False, marks=pytest.mark.slow)], ids=["gone", "here"]
)
def test_another_file_of_the_same_name_loses_nothing(store, make_queue, tmp_path, table, run):
    """Both number their jobs from 1; even what these are to do is the same."""
    queue = make_queue(COMPLETED_RETENTION=1, FAILED_RETENTION=0)
    for folder in ("a", "b"):
        (tmp_path / folder).mkdir()
    first, second = File(tmp_path / "a"), File(tmp_path / "b")
    first.add(table, {"id": 1, "created_at": 7}, {"id": 2, "created_at": 8})
    second.add(table, {"id": 1, "created_at": 9}, {"id": 2, "created_at": 8})
    apply(first)
    if run:
        drain(queue)
        store.age(queue.name)
        queue.prune()
    for arguments in ([], ["--again"]):
        told = refusal(second, *arguments)
        assert rejected(told) == [(table, 1)]
        assert "emails-1" in told
        assert "--source" in told
    whole = apply(second, "--source=others")
    assert counts(whole)[TABLES.index(table)] == 2
    assert imported(queue) == {"emails-1", "emails-2", "others-1", "others-2"}


@pytest.mark.parametrize("table", ["jobs", "failed_jobs", "completed_jobs"])
def test_text_ids_of_another_file_need_prefix_ids(store, queue, tmp_path, table):
    for folder in ("a", "b"):
        (tmp_path / folder).mkdir()
    first, second = File(tmp_path / "a", "q.db"), File(tmp_path / "b", "q.db")
    first.add(table, {"id": "text"}, {"id": "more", "parent_id": "text"})
    second.add(
        table,
        {"id": "text", "payload": envelope("other")},
        {"id": "less", "parent_id": "text", "payload": envelope("other")},
        {"id": 3, "parent_id": "less", "payload": envelope("other")},
    )
    apply(first)
    for arguments in ([], ["--source=b"]):
        told = refusal(second, *arguments)
        assert rejected(told) == [(table, 1)]
        assert "--prefix-ids" in told
    options = ["--source=b", "--prefix-ids"]
    assert counts(apply(second, *options))[TABLES.index(table)] == 3
    assert counts(apply(second, *options))[TABLES.index(table)] == 0
    assert imported(queue) == {"text", "more", "b-text", "b-less", "b-3"}
    ended = [row for rows in store.history(queue.name).values() for row in rows]
    parents = {row["id"]: row["parent_id"] for row in ended}
    parents |= {job.id: job.parent_id for job in drain(queue)}
    theirs = {"b-text": None, "b-less": "b-text", "b-3": "b-less"}
    assert parents == {"text": None, "more": "text"} | theirs


def test_rows_imported_by_an_older_version_are_recognized_by_id(queue, file):
    file.jobs({})
    apply(file)
    ImportedJob.objects.using(queue.config.database).update(mark="")
    drain(queue)
    assert counts(apply(file)) == [0, 0, 0]


@pytest.mark.stores(slow=["sqlite", "postgres", "mariadb", "redis"])
@pytest.mark.parametrize(
    ("step", "batch"),
    [
        ("_enqueue", 2),
        ("_record", 2),
        ("_record", 5),
        ("_record_reimport", 2),
        ("_insert_history", 1),
    ],
)
def test_a_process_killed_half_way(store, make_queue, make_process_group, file, step, batch):
    queue = make_queue()
    ids = file.jobs(*[{}] * 14)
    letters = file.add("failed_jobs", *[{}] * 6)
    crew = make_process_group(queue)
    process = crew.start(f"{ROLES}:import_and_die", file=str(file.path), step=step, batch=batch)
    until(lambda: process.exitcode is not None, "the process to be killed")
    crew.check()
    assert process.exitcode == -signal.SIGKILL
    stored = len(store.live(queue.name)) + len(store.history(queue.name)["failed"])
    assert 0 < stored < 20
    if queue.engine.transaction_alias is not None:
        letters_here = {row["id"] for row in store.history(queue.name)["failed"]}
        assert imported(queue) == {*store.live(queue.name), *letters_here}
    ran = [job.id for job in queue.lease(2) if queue.ack(job)]
    apply(file)
    assert counts(call(file)) == [0, 0, 0]
    assert sorted(ran + [job.id for job in drain(queue)]) == sorted(ids)
    assert [row["id"] for row in store.history(queue.name)["failed"]] == letters


@pytest.mark.stores("postgres", "redis", slow=["sqlite", "mariadb"])
@pytest.mark.parametrize("again", [False, True])
def test_concurrent_imports_count_only_their_own_jobs(
    store, queue, file, monkeypatch, small_chunks, again
):
    ids = file.jobs(*[{}] * 6)
    letters = file.add("failed_jobs", *[{}] * 3)
    if again:
        apply(file)
        assert (queue.purge(), queue.discard(letters)) == (6, letters)
    for name in ("_check_queue", "_check_history"):
        # Again, the second does not come to the place before the first has gone on.
        meeting(name, queue, monkeypatch, seconds=0.2 if again else WAIT_TIMEOUT)
    arguments = ["--again"] if again else []
    told = together(*[lambda: apply(file, *arguments)] * 2)
    assert [job.id for job in drain(queue)] == ids
    assert [row["id"] for row in store.history(queue.name)["failed"]] == letters
    assert imported(queue) == {*ids, *letters}
    assert [sum(pair) for pair in zip(*map(counts, told), strict=True)] == [6, 3, 0]


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_jobs_that_a_later_run_has_imported_are_skipped(store, make_queue, file):
    queue = make_queue(COMPLETED_RETENTION=0)
    ids = file.jobs({}, {}, {})
    letters = file.add("failed_jobs", {}, {})
    apply(file)
    assert (queue.purge(), queue.discard(letters)) == (3, letters)
    with open_file(str(file.path)) as source:
        slow = Importer(queue, source, ImportOptions(again=True))
        assert counts(apply(file, "--again")) == [3, 2, 0]
        assert [job.id for job in drain(queue)] == ids
        assert queue.discard(letters) == letters
        assert store.history(queue.name) == {"completed": [], "failed": []}
        assert (slow.dry_run().total(Status.NEW), slow.apply().total(Status.NEW)) == (0, 0)
        assert (store.live(queue.name), store.history(queue.name)["failed"]) == ({}, [])
    # Of all that, nothing is here any more: who begins now may have it again.
    assert counts(apply(file, "--again")) == [3, 2, 0]


@pytest.mark.stores("redis")
@pytest.mark.service("redis")
@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
def test_a_job_that_a_concurrent_import_stored_in_redis_runs_once(make_queue, file, monkeypatch):
    queue, halt = make_queue(DATABASE="postgres", COMPLETED_RETENTION=0), Halt()
    ids = file.jobs({}, {}, {})
    monkeypatch.setattr(Importer, "_check_queue", halt.behind(Importer._check_queue))

    def take_over() -> int:
        with open_file(str(file.path)) as source:
            return Importer(queue, source, ImportOptions()).apply().total(Status.NEW)

    slow = Background(take_over)
    halt.reached()
    assert counts(apply(file)) == [3, 0, 0]
    assert [job.id for job in drain(queue)] == ids
    queue.archive()
    halt.go_on()
    assert slow.result() == 0
    assert drain(queue) == []


@pytest.mark.stores("sqlite", "mariadb", "redis", slow=["postgres"])
@pytest.mark.parametrize("again", [False, True])
def test_a_retried_transaction_imports_each_job_once(store, make_queue, file, monkeypatch, again):
    queue = make_queue(COMPLETED_RETENTION=0)  # Without history, a duplicate would run again.
    ids, ran = file.jobs({}, {}, {}), []
    if again:
        apply(file)
        queue.purge()
    end, calls = Importer._record_reimport, []

    def undone_once(*args: Any) -> None:
        calls.append(args)
        end(*args)
        if len(calls) == 1:
            if not store.joins:  # what is in Redis is there, and may run
                ran.extend(job.id for job in queue.lease(2) if queue.ack(job))
            raise Conflict("others were quicker")

    monkeypatch.setattr(Importer, "_record_reimport", undone_once)
    assert counts(apply(file, *(["--again"] if again else []))) == [3, 0, 0]
    assert ran + [job.id for job in drain(queue)] == ids
    assert imported(queue) == {*ids}


def meeting(
    name: str, queue: Queue, patch: pytest.MonkeyPatch, *, seconds: float = WAIT_TIMEOUT
) -> None:
    """Have two threads that take over go on when both have read, before one of them writes.

    Or when the other has not come for so many seconds.
    """
    read, apply_all = getattr(Importer, name), Importer.apply
    barrier, comes = threading.Barrier(2), set[int]()

    def applied(self: Importer) -> Any:
        comes.add(threading.get_ident())
        return apply_all(self)

    def wrapped(*args: Any) -> Any:
        found = read(*args)
        connection, me = connections[queue.config.database], threading.get_ident()
        if connection.in_atomic_block and connection.vendor == "sqlite":
            return found  # who writes there reads alone
        if me in comes:
            comes.remove(me)
            with (
                nullcontext() if seconds == WAIT_TIMEOUT else suppress(threading.BrokenBarrierError)
            ):
                barrier.wait(seconds)
        return found

    patch.setattr(Importer, name, wrapped)
    patch.setattr(Importer, "apply", applied)


def test_a_store_that_goes_away_half_way(store, queue, file, monkeypatch, small_chunks):
    ids = file.jobs(*[{}] * 10)
    real, calls = type(queue.engine).enqueue, []

    def enqueue(*args: Any) -> Any:
        calls.append(1)
        if len(calls) == 2:
            raise RuntimeError("gone")
        return real(*args)

    monkeypatch.setattr(type(queue.engine), "enqueue", enqueue)
    with pytest.raises(RuntimeError, match="gone"):
        apply(file)
    assert len(store.live(queue.name)) == len(imported(queue)) == SMALL_CHUNK
    apply(file)
    assert [job.id for job in drain(queue)] == ids
