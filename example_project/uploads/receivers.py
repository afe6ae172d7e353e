"""Mark an upload as failed when its job fails, and delete its files with its row."""

from __future__ import annotations

from typing import Any

from django.db import transaction
from django.db.models.signals import post_delete
from django.utils import timezone

from example_project.uploads.models import Upload
from vtrr_django.signals import job_finished, job_reclaimed

GIVEN_UP = "This file could not be processed. Please ask an administrator to retry it."


def connect() -> None:
    """Connect the receivers; calling it again changes nothing."""
    job_finished.connect(on_finished, dispatch_uid="uploads.on_finished")
    job_reclaimed.connect(on_reclaimed, dispatch_uid="uploads.on_reclaimed")
    post_delete.connect(on_deleted, sender=Upload, dispatch_uid="uploads.on_deleted")


def on_finished(job_id: str, status: str, **kwargs: Any) -> None:
    """Fail the upload if its job has no attempts left."""
    if status == "failed":
        _give_up(job_id)


def on_reclaimed(job_id: str, dead: bool, **kwargs: Any) -> None:
    """Fail the upload if its job has reached ``MAX_TIMEOUTS``."""
    if dead:
        _give_up(job_id)


def _give_up(job_id: str) -> None:
    unfinished = Upload.objects.filter(
        job_id=job_id, state__in=[Upload.State.WAITING, Upload.State.PROCESSING]
    )
    unfinished.update(state=Upload.State.FAILED, finished_at=timezone.now(), reason=GIVEN_UP)


def on_deleted(instance: Upload, using: str, **kwargs: Any) -> None:
    """Delete the upload's files once the deletion of its row is committed."""
    transaction.on_commit(instance.delete_files, using=using)
