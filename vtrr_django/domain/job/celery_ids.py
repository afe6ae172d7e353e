"""Where a job keeps the ID of the Celery task that it was made from."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping
from typing import Any

from vtrr_django.domain.job import CELERY_MESSAGE


def celery_task_id(options: Mapping[str, Any]) -> str:
    """Return the ID in a message that ``make_fair()`` holds. Protocol 1 has it only in the body."""
    try:
        task_id = json.loads(options[CELERY_MESSAGE])["headers"]["id"]
    except (KeyError, RecursionError, TypeError, ValueError):
        return ""
    return task_id if isinstance(task_id, str) else ""


def converted_msg_id(task_id: str) -> str:
    """Return the ``msg_id`` of the job that an ordinary Celery call was converted to."""
    return f"celery/{task_id}"


def converted_job_id(task_id: str) -> str:
    """Return that job's ID if it is a unique job, whose ``msg_id`` is taken."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, converted_msg_id(task_id)))
