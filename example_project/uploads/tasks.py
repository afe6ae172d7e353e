"""The job that examines one file, and the callback that runs after a batch of them."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import Any

from django.contrib.auth.models import User
from django.core.mail import send_mail
from django.utils import timezone

from example_project.uploads import processing
from example_project.uploads.models import Summary, Upload
from vtrr_django import JobStopped, get_queue

logger = logging.getLogger(__name__)
queue = get_queue("uploads")

GIVEN_UP = "This file could not be processed. Please ask an administrator to retry it."
NOT_CHECKED = "This file was stored, but it could not be checked for damage."


@queue.task(lock="upload/{upload_id}", soft_time_limit=60, time_limit=90)
def process_upload(self: Any, upload_id: int) -> None:
    """Examine a file and save the results in its row.

    A large text is counted in parts. Between them, the job can give its slot to another tenant or
    end for a deployment, and then resumes. A part that runs twice saves the same values again. A
    damaged file is recorded as a result, because a retry wouldn't help.

    The lock keeps two jobs from writing the same thumbnails, if a failed job is copied twice.
    """
    upload = Upload.objects.filter(pk=upload_id).first()
    if upload is None:
        logger.info("Upload %s was deleted before its job ran.", upload_id)
        return
    upload.set_state(
        Upload.State.PROCESSING,
        job_id=self.request.vtrr_job.id,
        started_at=upload.started_at or timezone.now(),
        reason="",
    )
    try:
        found = self.step("examine", _examine, upload, self.progress)
        if found["content_type"] == processing.UNKNOWN and not found["problem"]:
            for part in self.iterate("text", partial(processing.count_text, upload.file.path)):
                self.progress(part.done, upload.size, "Counting words")
                upload.set_state(Upload.State.PROCESSING, **part.results)
    except JobStopped:  # This is raised after the batch was cancelled.
        upload.set_state(Upload.State.CANCELLED)
        raise
    except Exception:  # Restore the row. The queue retries the job.
        upload.set_state(Upload.State(upload.state), reason=upload.reason)
        raise
    state, reason = _outcome(upload, found)
    if not upload.set_state(state, finished_at=timezone.now(), reason=reason):
        upload.delete_files()


def _examine(upload: Upload, progress: Callable[..., None]) -> dict[str, Any]:
    """Save a file's checksum, type and thumbnails. Return what the rest of the job needs."""
    findings = processing.examine(
        upload.file.path,
        upload.thumbnail_paths(),
        on_read=lambda done: progress(done, upload.size, "Reading"),
        name=upload.original_name,
    )
    results = asdict(findings)
    problem, is_intact = results.pop("problem"), results.pop("is_intact")
    upload.set_state(Upload.State.PROCESSING, **results)
    return {"content_type": findings.content_type, "problem": problem, "is_intact": is_intact}


def _outcome(upload: Upload, found: dict[str, Any]) -> tuple[Upload.State, str]:
    """Return a file's final state and the reason for it. Only a file that was checked is done."""
    if found["problem"]:
        return Upload.State.FAILED, found["problem"]
    is_text = Upload.objects.filter(pk=upload.pk, content_type=processing.TEXT).exists()
    if is_text or found["is_intact"]:
        return Upload.State.DONE, ""
    return Upload.State.UNCHECKED, NOT_CHECKED


@queue.task
def send_summary(self: Any, batch: dict[str, Any]) -> None:
    """Update the files whose jobs didn't complete, then save and email a summary.

    The numbers come from the rows, because the queue counts a damaged file as completed and a
    stopped job as failed. This runs again after a failed job has been requeued.
    """
    uploads = Upload.objects.filter(batch_id=batch["id"]).order_by("pk")
    unfinished = uploads.filter(state__in=[Upload.State.WAITING, Upload.State.PROCESSING])
    owner_id = self.request.vtrr_job.partition_key
    failures = queue.for_tenant(owner_id).batch_failures(batch["id"])
    given_up = unfinished.filter(pk__in=[job.args[0] for job in failures if not job.stopped])
    # job.reason is for operators. It can contain a path, a query or a URL with an API key.
    given_up.update(state=Upload.State.FAILED, reason=GIVEN_UP)
    unfinished.update(state=Upload.State.CANCELLED)

    owner = User.objects.filter(pk=owner_id).first()
    if owner is None:
        return  # The account was deleted.
    counts = {state: uploads.filter(state=state).count() for state in Upload.State.values}
    text = ", ".join(f"{count} {state}" for state, count in counts.items() if count)
    text = f"Files: {text or 'deleted'}."
    Summary(batch_id=batch["id"], run=batch["run"], owner=owner, text=text).save()
    lines = [f"{u.original_name}: {u.reason}" for u in uploads.filter(state=Upload.State.FAILED)]
    send_mail("Your upload has finished", "\n".join([text, *lines]), None, [owner.email])
