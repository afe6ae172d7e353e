"""Files that are hostile, broken, somebody else's or in use."""

from __future__ import annotations

import os
import sqlite3
import tracemalloc
from contextlib import closing
from typing import Any

import pytest

from tests.contrib.liteworks.files import File, envelope
from tests.contrib.liteworks.helpers import apply, call, counts, drain, is_empty, refusal, rejected
from tests.management.output import line_with, numbers
from tests.sqlite_locks import assert_no_commit_is_lost
from vtrr_django.contrib.liteworks.importer import Importer
from vtrr_django.contrib.liteworks.source import open_file

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite")]

# -- hostile files ---------------------------------------------------------------------

HOSTILE = {
    "NUL": '{"type": "SendEmail", "data": {"to": "a\\u0000b"}}',
    "lone surrogate": '{"type": "SendEmail", "data": {"to": "\\ud800"}}',
    "NaN": '{"type": "SendEmail", "data": {"to": "x", "extra": NaN}}',
    "infinite": '{"type": "SendEmail", "data": {"to": "x", "extra": 1e999}}',
    "nested": '{"type": "SendEmail", "data": {"to": "x", "extra": ' + "[" * 40 + "]" * 40 + "}}",
    "very nested": "[" * 40_000,
    "digits": '{"type": "SendEmail", "data": {"to": "x", "extra": ' + "9" * 5000 + "}}",
    "large": envelope("x" * 1024 * 1024),
    "no JSON": "hello",
    "empty": "",
    "UTF-16": envelope().encode("utf-16"),
    "bytes": b"\xff\xfe\x00",
    "null": None,
    "number": 17,
}


@pytest.mark.parametrize("table", ["jobs", "completed_jobs"])
def test_hostile_payloads_are_refused_with_their_row(store, queue, file, table):
    file.add(table, *({"id": name, "payload": payload} for name, payload in HOSTILE.items()))
    file.jobs({"id": "good"})
    told = refusal(file)
    assert sorted(rejected(told)) == [(table, row + 1) for row in range(len(HOSTILE))]
    for line in filter(rejected, told.splitlines()):
        assert "payload" in line
        assert len(line) < 500
    assert is_empty(store, queue)
    apply(file, "--skip-unreadable")
    assert [job.id for job in drain(queue)] == ["good"]


def test_at_most_twenty_rejected_rows_are_listed(queue, file):
    file.jobs(*[{"payload": "?"}] * 33)
    told = refusal(file)
    assert len(rejected(told)) == 20
    assert numbers(told.splitlines()[-1]) == [13]


def test_the_file_is_not_loaded_into_memory_at_once(queue, file, small_chunks):
    file.jobs(*[{"payload": envelope("x" * 200_000)}] * 40)
    assert file.path.stat().st_size > 8_000_000
    call(file)  # what is loaded once
    tracemalloc.start()
    try:
        apply(file)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 4_000_000
    assert queue.stats()["ready"] == 40


@pytest.mark.parametrize(
    "make",
    [
        lambda path: None,
        lambda path: path.touch(),
        lambda path: path.mkdir(),
        lambda path: path.write_text("SELECT 1"),
        lambda path: path.write_bytes(b"SQLite format 3\0" + b"\xff" * 4096),
        lambda path: path.symlink_to("nowhere"),
        os.mkfifo,
    ],
    ids=["missing", "empty", "directory", "text", "damaged", "dangling", "pipe"],
)
def test_a_path_that_is_not_an_sqlite_file(queue, tmp_path, make):
    path = tmp_path / "emails.db"
    make(path)
    told = refusal(path)
    assert str(path) in told
    assert not list(tmp_path.glob("*-wal"))


def test_reading_a_file_keeps_the_locks_of_open_connections(queue, file):
    with assert_no_commit_is_lost(file.path):
        call(file)


def test_a_path_that_cannot_be(queue):
    assert "b.db" in refusal("a\0b.db")


def test_a_path_with_everything(queue, tmp_path):
    file = File(tmp_path, "a b?mode=rwc#%41.db")
    file.jobs({"id": 1})
    apply(file)
    assert len(queue.lease()) == 1
    assert [path.name for path in tmp_path.iterdir()] == [file.path.name]


@pytest.mark.parametrize(
    ("tables", "told"),
    [
        ({"jobs": None}, "completed_jobs"),
        ({"jobs": "id, payload"}, "scheduled_at"),
        ({"failed_jobs": "id, payload"}, "failed_at"),
        ({"completed_jobs": "number"}, "completed_at"),
    ],
)
def test_files_of_other_programs(queue, tmp_path, tables, told):
    assert told in refusal(File(tmp_path, **tables))


def test_missing_and_unknown_columns_get_a_warning(queue, tmp_path, capsys):
    file = File(
        tmp_path,
        jobs="id TEXT PRIMARY KEY, payload, scheduled_at, priority",
        completed_jobs=None,
        settings="name",
    )
    with closing(sqlite3.connect(file.path)) as raw, raw:
        raw.execute("INSERT INTO jobs VALUES ('j', ?, 17, 5)", [envelope()])
    apply(file)
    err = capsys.readouterr().err
    for name in ("completed_jobs", "settings", "msg_id", "parent_id", "delivery_count", "priority"):
        assert name in err
    assert [job.id for job in drain(queue)] == ["j"]


def test_a_table_without_row_numbers(queue, tmp_path):
    file = File(tmp_path, jobs="id PRIMARY KEY, payload, scheduled_at) WITHOUT ROWID --")
    with closing(sqlite3.connect(file.path)) as raw, raw:
        for job_id in "ba":
            raw.execute("INSERT INTO jobs VALUES (?, ?, 17)", [job_id, envelope()])
    apply(file)
    assert [job.id for job in drain(queue)] == ["a", "b"]


# -- live files ------------------------------------------------------------------------


def test_claimed_jobs_get_a_warning(queue, file, capsys):
    file.jobs(*({"claimed_by": f"w-{i}", "claimed_at": 1} for i in range(5)), {})
    call(file)
    assert numbers(line_with(capsys.readouterr().err, "w-0")) == [5]
    apply(file)
    assert len(queue.lease(10)) == 6


def test_a_file_that_a_server_has_open(queue, file, capsys, monkeypatch):
    with closing(sqlite3.connect(file.path)) as server:
        server.execute("PRAGMA journal_mode=WAL")
        server.execute("SELECT * FROM jobs").fetchall()
        file.jobs({}, {})
        dry_run = Importer.dry_run

        def look_then_write(self: Importer) -> Any:
            report = dry_run(self)
            file.jobs({})
            return report

        monkeypatch.setattr(Importer, "dry_run", look_then_write)
        assert counts(apply(file)) == [2, 0, 0]
        err = capsys.readouterr().err
        assert "emails.db-wal" in err
        assert "changed" in err
        assert len(queue.lease(10)) == 2
    assert counts(apply(file)) == [1, 0, 0]


def test_a_file_that_is_locked(queue, file, monkeypatch):
    monkeypatch.setattr("vtrr_django.contrib.liteworks.source._BUSY_SECONDS", 0)
    file.jobs({})
    with closing(sqlite3.connect(file.path, isolation_level=None)) as other:
        other.execute("BEGIN EXCLUSIVE")
        assert "locked" in refusal(file).replace(str(file.path), "")


def test_the_file_is_opened_to_be_read_only(queue, file):
    with open_file(file.path) as source, pytest.raises(sqlite3.OperationalError, match="readonly"):
        source._connection.execute("DELETE FROM jobs")
