"""Each upload request is a batch with a progress bar, a cancel button and a summary."""

import uuid
from pathlib import Path

import pytest
from django.core.files.uploadedfile import SimpleUploadedFile
from django.test import Client

from example_project.uploads import presentation, processing
from example_project.uploads.models import Upload
from example_project.uploads.tasks import GIVEN_UP, queue
from tests.admin.helpers import log_in
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")


def upload(client, *contents):
    files = [SimpleUploadedFile(f"{n}.bin", content) for n, content in enumerate(contents, 1)]
    client.post("/", {"files": files})
    return batches(client)[0]


def batches(client):
    return client.get("/state/").json()["batches"]


def states():
    return list(Upload.objects.order_by("pk").values_list("state", flat=True))


def test_the_summary_counts_damaged_files_and_failed_jobs(as_ann, png, mailoutbox):
    upload(as_ann, b"text", png[:60], b"lost")
    Path(Upload.objects.get(original_name="3.bin").file.path).unlink()

    run_jobs(queue, max_jobs=1)
    [batch] = batches(as_ann)
    assert (batch["ended"], batch["total"], batch["summary"]) == (1, 3, "")

    run_jobs(queue, skip_delays=True)
    [batch] = batches(as_ann)
    assert (batch["summary"], batch["cancel_url"]) == ("Files: 1 done, 2 failed.", "")
    [email] = mailoutbox
    assert email.to == ["ann@example.com"]
    assert email.body.splitlines() == [
        batch["summary"],
        f"2.bin: {processing.DAMAGED}",
        f"3.bin: {GIVEN_UP}",
    ]


def test_a_requeued_upload_gets_a_new_summary(as_ann, monkeypatch, mailoutbox):
    upload(as_ann, b"first", b"second", b"third")
    run_jobs(queue, max_jobs=1)
    with monkeypatch.context() as patch:
        patch.setattr(processing, "examine", lambda *args, **kwargs: 1 / 0)
        run_jobs(queue, skip_delays=True)
    assert batches(as_ann)[0]["summary"] == "Files: 1 done, 2 failed."

    assert len(queue.requeue()) == 2
    [batch] = batches(as_ann)
    assert (batch["summary"], batch["status"], bool(batch["cancel_url"])) == ("", "1 of 3", True)

    run_jobs(queue)
    assert (batches(as_ann)[0]["summary"], states()) == ("Files: 3 done.", ["done"] * 3)
    assert mailoutbox[-1].body == "Files: 3 done."


def test_cancelling_stops_the_running_file_and_skips_the_rest(as_ann, monkeypatch, mailoutbox):
    url = upload(as_ann, b"done", b"running", b"waiting")["cancel_url"]
    assert f'action="{url}"' in as_ann.get("/").text
    run_jobs(queue, max_jobs=1)
    examine = processing.examine

    def cancel_and_examine(*args, **kwargs):
        assert as_ann.post(url).url == "/"
        return examine(*args, **kwargs)

    monkeypatch.setattr(processing, "examine", cancel_and_examine)
    run_jobs(queue)

    assert states() == ["done", "cancelled", "cancelled"]
    assert [email.body for email in mailoutbox] == ["Files: 1 done, 2 cancelled."]
    assert mailoutbox[0].body in as_ann.get("/").text


def test_only_the_owner_can_see_and_cancel_a_batch(ann, as_ann, as_bob):
    url = upload(as_ann, b"text")["cancel_url"]
    without_token = log_in(ann, enforce_csrf_checks=True)

    assert batches(as_bob) == []
    assert as_bob.post(url).status_code == 404
    assert as_ann.post(f"/batches/{uuid.uuid4()}/cancel/").status_code == 404
    assert as_ann.get(url).status_code == 405
    assert without_token.post(url).status_code == 403
    assert Client().post(url).url.startswith("/login/")
    assert batches(as_ann)[0]["cancel_url"] == url


def test_only_the_last_summaries_are_shown(as_ann, monkeypatch):
    monkeypatch.setattr(presentation, "MAX_SUMMARIES", 1)
    upload(as_ann, b"first")
    second = upload(as_ann, b"second")
    Upload.objects.all().delete()
    run_jobs(queue)
    third = upload(as_ann, b"third")

    shown = [(batch["id"], batch["summary"]) for batch in batches(as_ann)]
    assert shown == [(third["id"], ""), (second["id"], "Files: deleted.")]
