"""Upload files and process them with a real worker in this process."""

import hashlib
from typing import Any

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile

from example_project.uploads import processing
from example_project.uploads.models import Upload
from example_project.uploads.tasks import GIVEN_UP
from vtrr_django import get_queue
from vtrr_django.models import CompletedJob, FailedJob

pytestmark = pytest.mark.django_db(transaction=True)


def work() -> None:
    get_queue("uploads").worker(concurrency=2, poll_interval=0.01).run_burst()


def test_what_is_posted_is_processed(as_ann, ann, png):
    files = [
        SimpleUploadedFile("a.txt", b"one two\n"),
        SimpleUploadedFile("b.png", png),
        SimpleUploadedFile("c.png", png[:60]),
    ]
    as_ann.post("/", {"files": files})

    work()

    rows = as_ann.get("/state/").json()["uploads"]
    assert [(row["name"], row["state"]) for row in rows] == [
        ("c.png", "failed"),
        ("b.png", "done"),
        ("a.txt", "done"),
    ]
    text, image, damaged = Upload.objects.order_by("pk")
    assert text.sha256 == hashlib.sha256(b"one two\n").hexdigest()
    assert (text.content_type, text.lines, text.words) == ("text/plain", 1, 2)
    assert text.created_at <= text.started_at <= text.finished_at
    assert (image.width, image.height, image.has_thumbnails) == (640, 320, True)
    assert (damaged.reason, damaged.has_thumbnails) == (processing.DAMAGED, False)
    jobs = CompletedJob.objects.filter(queue="uploads", partition_key=str(ann.pk))
    jobs = jobs.exclude(id=text.batch_id)  # The callback has the batch's id.
    assert {job.delivery_count for job in jobs} == {0}, "a damaged file is not retried"
    assert set(jobs.values_list("id", flat=True)) == set(
        Upload.objects.values_list("job_id", flat=True)
    )


def test_a_failed_job_fails_its_upload_until_it_is_requeued(as_ann, monkeypatch, settings):
    settings.VTRR = {"QUEUES": {"uploads": settings.VTRR["QUEUES"]["uploads"] | {"RETRY": None}}}

    def fail(*args: Any, **kwargs: Any) -> None:
        raise OSError(5, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(processing, "examine", fail)
        as_ann.post("/", {"files": [SimpleUploadedFile("a.txt", b"one two\n")]})
        work()

    upload = Upload.objects.get()
    assert (upload.state, upload.reason) == ("failed", GIVEN_UP)
    assert "Input/output error" in FailedJob.objects.get().reason

    get_queue("uploads").requeue()
    work()
    upload.refresh_from_db()
    assert (upload.state, upload.reason) == ("done", "")
