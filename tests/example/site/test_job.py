from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User

from example_project.demo.accounts import ACCOUNTS, create_accounts
from example_project.uploads import processing
from example_project.uploads.models import Upload
from example_project.uploads.tasks import process_upload
from vtrr_django.testing import run_jobs


def results(upload: Upload) -> dict[str, Any]:
    row = Upload.objects.filter(pk=upload.pk).values().get()
    return {name: row[name] for name in row if name not in ("started_at", "finished_at", "job_id")}


@pytest.mark.parametrize("content", [b"text\n", b"\x89PNG\r\n\x1a\nbroken", None])
def test_running_twice_gives_the_same(add_upload, png, content, media):
    upload = add_upload(png if content is None else content)

    process_upload(upload.pk)
    first = results(upload), {p: p.read_bytes() for p in media.rglob("*") if p.is_file()}
    process_upload(upload.pk)
    second = results(upload), {p: p.read_bytes() for p in media.rglob("*") if p.is_file()}

    assert first == second


def test_a_large_text_resumes_after_each_part(add_upload, monkeypatch):
    monkeypatch.setattr(processing, "PART_BYTES", 5)
    upload = add_upload("één twee\r\ndrie".encode("utf-16"))
    process_upload.enqueue(upload.pk, partition_key=upload.owner_id)

    assert run_jobs("uploads", interrupt=True).released == 8

    upload.refresh_from_db()
    assert (upload.state, upload.content_type) == ("done", "text/plain")
    assert (upload.lines, upload.words) == (2, 3)


def test_an_upload_deleted_meanwhile_is_no_error(add_upload, media):
    upload = add_upload()
    pk = upload.pk
    upload.delete()

    process_upload(pk)


def test_an_upload_deleted_during_its_job_leaves_no_thumbnails(add_upload, png, media, monkeypatch):
    upload = add_upload(png)
    examine = processing.examine

    def examine_and_delete(*args: Any, **kwargs: Any) -> processing.Findings:
        findings = examine(*args, **kwargs)
        Upload.objects.all().delete()
        return findings

    monkeypatch.setattr(processing, "examine", examine_and_delete)
    process_upload(upload.pk)

    assert not [path for path in media.rglob("*") if path.is_file()]


@pytest.mark.parametrize("state", ["waiting", "failed"])  # The second job was requeued.
def test_a_failing_disk_is_left_to_the_queues_retry(add_upload, monkeypatch, state):
    upload = add_upload(state=state)

    def fail(*args: Any, **kwargs: Any) -> None:
        upload.refresh_from_db()
        assert upload.state == "processing"
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(processing, "examine", fail)
    with pytest.raises(OSError, match="Input/output error"):
        process_upload(upload.pk)

    upload.refresh_from_db()
    assert upload.state == state


def test_accounts_are_created_once(db):
    create_accounts()
    operator = User.objects.get(username="operator")
    operator.set_password("changed")
    operator.save()
    create_accounts()

    assert User.objects.count() == len(ACCOUNTS)
    assert User.objects.get(username="operator").check_password("changed")
    assert not User.objects.get(username="bigcorp").is_staff
