"""Map Celery task IDs to jobs."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping
from typing import Any

from vtrr_django.domain.job import CELERY_MESSAGE


def celery_task_id(options: Mapping[str, Any]) -> str:
    """Return the task ID in a ``make_fair()`` job's message headers, or "", as for protocol 1."""
    try:
        task_id = json.loads(options[CELERY_MESSAGE])["headers"]["id"]
    except (KeyError, RecursionError, TypeError, ValueError):
        return ""
    return task_id if isinstance(task_id, str) else ""


def converted_msg_id(task_id: str) -> str:
    """Return the ``msg_id`` of the job that an ordinary Celery call was converted to."""
    return f"celery/{task_id}"


def converted_job_id(task_id: str) -> str:
    """Derive a job id from a Celery task ID, for a unique job, whose ``msg_id`` cannot hold it."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, converted_msg_id(task_id)))
