"""Apply ``VTRR["REDACT"]`` to a job's arguments before they are displayed."""

from __future__ import annotations

import json
import logging
from typing import Any, Final

from vtrr_django.conf import get_settings

logger = logging.getLogger("vtrr_django.redact")

HIDDEN: Final = "(Hidden because VTRR['REDACT'] failed for this job. See the log.)"


def arguments_for_people(task_name: str, payload: str) -> str:
    """Return a job's redacted arguments as indented JSON.

    ``payload`` is the JSON text ``{"args": [...], "kwargs": {...}}``. The ``REDACT`` function
    receives the task name and copies of the arguments, and returns JSON-serializable ``(args,
    kwargs)``. If it fails, all arguments are hidden.
    """
    redact = get_settings().redact
    if redact is None:
        try:
            return _indented(json.loads(payload))
        except ValueError:
            return payload
    try:
        body = json.loads(payload)
        args, kwargs = redact(task_name, body["args"], body["kwargs"])
        return _indented({"args": list(args), "kwargs": dict(kwargs)})
    except Exception as error:  # noqa: BLE001 - any failure must hide the arguments
        # The message and traceback are omitted because they may quote the arguments.
        logger.error(
            "VTRR['REDACT'] raised %s for task %s. The job's arguments are hidden.",
            type(error).__name__,
            task_name,
        )
        return HIDDEN


def _indented(body: Any) -> str:
    return json.dumps(body, ensure_ascii=False, indent=2)
