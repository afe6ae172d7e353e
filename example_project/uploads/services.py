"""Store uploaded files, create their rows and enqueue their jobs, all or nothing."""

from __future__ import annotations

import hashlib
import uuid
from collections import Counter
from collections.abc import Sequence
from itertools import cycle
from typing import Any

from django.contrib.auth import get_user_model
from django.contrib.auth.models import AbstractBaseUser
from django.core.files.storage import default_storage
from django.core.files.uploadedfile import UploadedFile
from django.db import transaction

from example_project.uploads.models import Upload, original_path
from example_project.uploads.tasks import process_upload, queue, send_summary


def accept(
    owner: AbstractBaseUser, files: Sequence[UploadedFile[Any]], tokens: Sequence[str]
) -> list[Upload]:
    """Store ``files`` of ``owner``, enqueue a batch with a job for each, and return the new rows.

    A client that got no response can't know whether its files arrived, so it sends them again with
    the same ``tokens``: one for each file, or one for all. A file is skipped if its owner has
    already sent the same name and content with the same token.

    Either all rows are saved with their files, or none. The jobs are saved in the same transaction,
    also for Redis.
    """
    uploads: list[Upload] = []
    try:
        # Before the transaction, so that it stays short: SQLite has one writer at a time.
        for file, fingerprint in zip(files, _fingerprints(owner, files, tokens), strict=True):
            uploads.append(_store(owner, file, fingerprint))
        with transaction.atomic():
            new = _not_yet_received(owner, uploads)
            if new:
                _create_and_enqueue(owner, new)
    finally:
        _delete_unused_files(uploads)
    return new


def _fingerprints(
    owner: AbstractBaseUser, files: Sequence[UploadedFile[Any]], tokens: Sequence[str]
) -> list[uuid.UUID]:
    fingerprints = []
    copies: Counter[str] = Counter()  # A request can contain equal files from different folders.
    for file, token in zip(files, cycle(tokens or [uuid.uuid4().hex])):
        digest = hashlib.sha256()
        for chunk in file.chunks():
            digest.update(chunk)
        identity = repr((owner.pk, token, file.name, digest.hexdigest()))
        copies[identity] += 1
        fingerprints.append(uuid.uuid5(uuid.NAMESPACE_OID, f"{identity} {copies[identity]}"))
    return fingerprints


def _store(owner: AbstractBaseUser, file: UploadedFile[Any], fingerprint: uuid.UUID) -> Upload:
    upload = Upload(
        owner=owner, fingerprint=fingerprint, original_name=_as_text(file.name), size=file.size or 0
    )
    upload.file = default_storage.save(original_path(upload), file)
    return upload


def _not_yet_received(owner: AbstractBaseUser, uploads: Sequence[Upload]) -> list[Upload]:
    # The first attempt may still be running. This lock waits until it has committed or failed.
    get_user_model().objects.select_for_update().get(pk=owner.pk)
    earlier = Upload.objects.filter(fingerprint__in=[upload.fingerprint for upload in uploads])
    received = set(earlier.values_list("fingerprint", flat=True))
    return [upload for upload in uploads if upload.fingerprint not in received]


def _create_and_enqueue(owner: AbstractBaseUser, uploads: Sequence[Upload]) -> None:
    name = ", ".join(upload.original_name for upload in uploads)
    with queue.batch(then=send_summary, partition_key=owner.pk, name=name) as batch:
        for upload in uploads:
            upload.batch_id = batch.id
        Upload.objects.bulk_create(uploads)
        process_upload.queue(tasks=[{"args": [upload.pk]} for upload in uploads])


def _as_text(name: str | None) -> str:
    """Return a file name fit for display; it is never used as a path."""
    printable = "".join(c if c.isprintable() else "\N{REPLACEMENT CHARACTER}" for c in name or "")
    return printable[:255] or "unnamed"


def _delete_unused_files(uploads: Sequence[Upload]) -> None:
    """Delete the files that got no row. An error doesn't prove that the commit has failed."""
    rows = Upload.objects.filter(key__in=[upload.key for upload in uploads])
    saved = set(rows.values_list("key", flat=True))
    for upload in uploads:
        if upload.key not in saved:
            default_storage.delete(upload.file.name)
