"""Store uploaded files, create their rows and enqueue their jobs, all or nothing."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.contrib.auth.models import AbstractBaseUser
from django.core.files.storage import default_storage
from django.core.files.uploadedfile import UploadedFile
from django.db import transaction

from example_project.uploads.models import Upload, original_path
from example_project.uploads.tasks import process_upload, queue, send_summary


def accept(owner: AbstractBaseUser, files: Sequence[UploadedFile[Any]]) -> list[Upload]:
    """Store ``files`` of ``owner`` and enqueue a batch with one job for each.

    A failure leaves no rows or files. The jobs are saved in the same transaction as the rows, also
    for Redis.
    """
    uploads: list[Upload] = []
    try:
        # Before the transaction, so that it stays short: SQLite has one writer at a time.
        for file in files:
            uploads.append(_store(owner, file))
        name = ", ".join(upload.original_name for upload in uploads)
        with (
            transaction.atomic(),
            queue.batch(then=send_summary, partition_key=owner.pk, name=name) as batch,
        ):
            for upload in uploads:
                upload.batch_id = batch.id
            Upload.objects.bulk_create(uploads)
            process_upload.queue(tasks=[{"args": [upload.pk]} for upload in uploads])
    except BaseException:
        _undo(uploads)
        raise
    return uploads


def _store(owner: AbstractBaseUser, file: UploadedFile[Any]) -> Upload:
    upload = Upload(owner=owner, original_name=_as_text(file.name), size=file.size or 0)
    upload.file = default_storage.save(original_path(upload), file)
    return upload


def _as_text(name: str | None) -> str:
    """Return a file name fit for display; it is never used as a path."""
    printable = "".join(c if c.isprintable() else "\N{REPLACEMENT CHARACTER}" for c in name or "")
    return printable[:255] or "unnamed"


def _undo(uploads: Sequence[Upload]) -> None:
    for upload in uploads:
        default_storage.delete(upload.file.name)
    if uploads and not transaction.get_connection().in_atomic_block:
        # The error may have come after the commit. Any jobs do nothing without their rows.
        Upload.objects.filter(key__in=[upload.key for upload in uploads]).delete()
