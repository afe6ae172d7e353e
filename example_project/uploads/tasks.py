"""The job: examine one upload."""

from __future__ import annotations

import logging
from dataclasses import asdict
from typing import Any

from django.utils import timezone

from example_project.uploads import processing
from example_project.uploads.models import Upload
from vtrr_django import get_queue

logger = logging.getLogger(__name__)
uploads = get_queue("uploads")


@uploads.task(soft_time_limit=60, time_limit=90)
def process_upload(self: Any, upload_id: int) -> None:
    """Examine a file and save the results in its row.

    A job may run twice, and then saves the same values again. A damaged file is recorded as a
    result instead of raising an exception, because a retry wouldn't help.
    """
    upload = Upload.objects.filter(pk=upload_id).first()
    if upload is None:
        logger.info("Upload %s was deleted before its job ran.", upload_id)
        return
    upload.set_state(
        Upload.State.PROCESSING,
        job_id=self.request.vtrr_job.id,
        started_at=timezone.now(),
        reason="",
    )
    try:
        findings = processing.examine(upload.file.path, upload.thumbnail_paths())
    except Exception:  # The queue retries the job. After the last attempt, see receivers.py.
        upload.set_state(Upload.State.WAITING)
        raise
    results = asdict(findings)
    problem = results.pop("problem")
    state = Upload.State.FAILED if problem else Upload.State.DONE
    if not upload.set_state(state, finished_at=timezone.now(), reason=problem, **results):
        upload.delete_files()
