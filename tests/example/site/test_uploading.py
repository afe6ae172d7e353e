from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import OperationalError, transaction

from example_project.uploads import services
from example_project.uploads.models import Upload
from tests.admin.helpers import log_in
from vtrr_django import get_queue
from vtrr_django.models import Job

JSON = {"Accept": "application/json"}


def a_file(name: str = "notes.txt", content: bytes = b"one two\n") -> SimpleUploadedFile:
    return SimpleUploadedFile(name, content)


def stored(media: Path) -> list[Path]:
    return [path for path in media.rglob("*") if path.is_file()]


def errors(response: Any) -> str:
    return " ".join(response.json()["errors"])


def test_files_become_rows_files_and_jobs(as_ann, ann, media):
    files = [a_file("a.txt", b"a"), a_file("b.txt", b"bb"), a_file("c.txt", b"")]

    response = as_ann.post("/", {"files": files}, follow=True)

    [message] = response.context["messages"]
    assert re.findall(r"\d+", str(message)) == ["3"]
    assert str(message) in response.text
    uploads = list(Upload.objects.order_by("pk"))
    assert [u.original_name for u in uploads] == ["a.txt", "b.txt", "c.txt"]
    assert [u.size for u in uploads] == [1, 2, 0]
    assert {u.state for u in uploads} == {"waiting"}
    assert [Path(u.file.path).read_bytes() for u in uploads] == [b"a", b"bb", b""]
    jobs = list(Job.objects.order_by("seq"))
    assert {job.partition_key for job in jobs} == {str(ann.pk)}
    assert [f"[{u.pk}]" for u in uploads] == [
        re.search(r"\[\d+\]", job.payload).group() for job in jobs
    ]


def test_a_script_is_answered_in_json(as_ann):
    response = as_ann.post("/", {"files": [a_file(), a_file()]}, headers=JSON)

    assert response.status_code == 201
    assert response.json() == {
        "created": list(Upload.objects.order_by("pk").values_list("pk", flat=True))
    }


@pytest.mark.parametrize(
    "name", ["../../etc/passwd", "..\\..\\boot.ini", "/etc/passwd", "a/b/c.txt", "<b>&.txt"]
)
def test_a_name_is_kept_as_text_and_never_used_as_a_path(as_ann, ann, media, name):
    as_ann.post("/", {"files": [a_file(name)]})

    upload = Upload.objects.get()
    assert stored(media) == [media / str(ann.pk) / "originals" / upload.key.hex]
    assert "/" not in upload.original_name
    assert "<b>" not in as_ann.get("/").text


def test_control_characters_in_a_name_are_replaced():
    assert services._as_text("a\u202egnp.exe\x00") == "a\ufffdgnp.exe\ufffd"
    assert services._as_text("") == "unnamed"
    assert len(services._as_text("x" * 1000)) == 255


def test_what_is_stored_is_for_the_servers_user_alone(as_ann, media):
    as_ann.post("/", {"files": [a_file()]})

    (path,) = stored(media)
    assert path.stat().st_mode & 0o077 == 0
    assert path.parent.stat().st_mode & 0o077 == 0


def test_no_file_is_a_friendly_error(as_ann):
    response = as_ann.post("/", {})

    assert response.status_code == 400
    assert 'aria-invalid="true"' in response.text
    assert errors(as_ann.post("/", {}, headers=JSON))


def test_too_many_files_are_refused_together(as_ann, settings, media):
    settings.UPLOADS_MAX_FILES = 2

    response = as_ann.post("/", {"files": [a_file()] * 3}, headers=JSON)

    assert response.status_code == 400
    assert sorted(re.findall(r"\d+", errors(response))) == ["2", "3"]
    assert not Upload.objects.exists()
    assert not Job.objects.exists()
    assert not stored(media)


def test_each_file_that_is_too_large_is_named(as_ann, settings):
    settings.UPLOADS_MAX_FILE_BYTES = 10
    files = [a_file("x.bin", b"x" * 11), a_file("ok.bin", b"x" * 10), a_file("y.bin", b"y" * 12)]

    said = errors(as_ann.post("/", {"files": files}, headers=JSON))

    assert "x.bin" in said
    assert "y.bin" in said
    assert "ok.bin" not in said
    assert not Upload.objects.exists()


def test_too_much_together_is_refused(as_ann, settings):
    settings.UPLOADS_MAX_REQUEST_BYTES = 15
    files = [a_file(content=b"x" * 8), a_file(content=b"y" * 8)]

    said = errors(as_ann.post("/", {"files": files}, headers=JSON))

    assert "16" in re.findall(r"\d+", said)
    assert not Upload.objects.exists()


def test_far_too_many_files_get_a_page_too(as_ann, settings):
    settings.DATA_UPLOAD_MAX_NUMBER_FILES = 2

    response = as_ann.post("/", {"files": [a_file()] * 3})

    assert response.status_code == 400
    assert response.templates[0].name == "400.html"


@pytest.mark.django_db(transaction=True)
def test_a_rollback_after_queueing_leaves_neither_rows_nor_jobs(as_ann, ann, media, monkeypatch):
    batch = services.queue.batch

    @contextlib.contextmanager
    def fail_late(**kwargs: Any) -> Iterator[Any]:
        with batch(**kwargs) as block:
            yield block
        assert Job.objects.count() == 1
        raise RuntimeError("too late")

    monkeypatch.setattr(services, "queue", SimpleNamespace(batch=fail_late))
    with pytest.raises(RuntimeError, match="too late"):
        as_ann.post("/", {"files": [a_file()]})

    assert not Upload.objects.exists()
    assert not Job.objects.exists()
    assert not get_queue("uploads").batches()
    assert not stored(media)


@pytest.mark.django_db(transaction=True)
def test_an_error_after_the_commit_keeps_the_upload(as_ann, media, monkeypatch):
    def fail() -> None:
        raise OperationalError("The connection was lost.")

    def enqueue_and_fail_later(**options):
        enqueue(**options)
        transaction.on_commit(fail)

    enqueue = services.process_upload.queue
    monkeypatch.setattr(services.process_upload, "queue", enqueue_and_fail_later)
    with pytest.raises(OperationalError):
        as_ann.post("/", {"files": [a_file()], "tokens": "t"})

    assert as_ann.post("/", {"files": [a_file()], "tokens": "t"}).status_code == 302
    assert (Upload.objects.count(), len(stored(media)), Job.objects.count()) == (
        1,
        1,
        1,
    )


def test_a_disk_that_fails_half_way_leaves_nothing(as_ann, media, monkeypatch):
    save, calls = services.default_storage.save, []

    def fail_second(*args: Any) -> str:
        calls.append(args)
        if len(calls) == 2:
            raise OSError(28, "No space left on device")
        return save(*args)

    monkeypatch.setattr(services.default_storage, "save", fail_second, raising=False)
    with pytest.raises(OSError, match="No space"):
        as_ann.post("/", {"files": [a_file(), a_file()]})

    assert not Upload.objects.exists()
    assert not stored(media)


def test_a_post_without_a_token_is_refused_kindly(ann):
    client = log_in(ann, enforce_csrf_checks=True)

    response = client.post("/", {"files": [a_file()]})

    assert response.status_code == 403
    assert response.templates[0].name == "403_csrf.html"
    assert not Upload.objects.exists()
