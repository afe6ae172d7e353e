"""Apply ``VTRR["REDACT"]`` to a job's arguments, context and result before they are displayed."""

from __future__ import annotations

import json
import logging
from typing import Any, Final

from vtrr_django.conf import get_settings
from vtrr_django.domain.payloads.payload import load_options, load_result

logger = logging.getLogger("vtrr_django.redact")

HIDDEN: Final = "(Hidden because VTRR['REDACT'] failed for this job. See the log.)"


def arguments_for_people(task_name: str, payload: str) -> str:
    """Return a job's redacted arguments as indented JSON.

    ``payload`` is the JSON text ``{"args": [...], "kwargs": {...}}``. The ``REDACT`` function
    receives the task name and copies of the arguments, and returns JSON-serializable ``(args,
    kwargs)``. If it fails, all arguments are hidden. Values such as UUIDs stay strings, so that a
    function that masks strings also masks them.
    """
    redact = get_settings().redact
    if redact is None:
        try:
            body = json.loads(payload)
        except ValueError:
            return payload
        if isinstance(body, dict):
            body.pop("metadata", None)
            body.pop("options", None)
        return _indented(body)
    try:
        body = json.loads(payload)
        args, kwargs = redact(task_name, body["args"], body["kwargs"])
        return _indented({"args": list(args), "kwargs": dict(kwargs)})
    except Exception as error:  # noqa: BLE001 - any failure must hide the arguments
        return _hidden(error, task_name, "arguments are")


def redact_result(task_name: str, result: Any) -> Any:
    """Return a job's redacted return value.

    ``REDACT`` receives a dict as ``kwargs``, a list as ``args``, and any other value as the only
    item of ``args``. It may change ``result``.
    """
    redact = get_settings().redact
    if redact is None:
        return result
    try:
        if isinstance(result, dict):
            result = dict(redact(task_name, [], result)[1])
        elif isinstance(result, list):
            result = list(redact(task_name, result, {})[0])
        else:
            [result] = redact(task_name, [result], {})[0]
        json.dumps(result, allow_nan=False)
    except Exception as error:  # noqa: BLE001 - any failure must hide the result
        return _hidden(error, task_name, "result is")
    return result


def result_for_people(task_name: str, result_json: str) -> str:
    """Return a job's redacted return value as indented JSON."""
    result = redact_result(task_name, load_result(result_json)["value"])
    return HIDDEN if result is HIDDEN else _indented(result)


def context_for_people(task_name: str, payload: str) -> str:
    """Return a job's redacted context as indented JSON, or "" if it has none.

    ``REDACT`` receives the context as ``kwargs``, and then each dict in it, such as structlog's.
    """
    if not (context := load_options(payload).get("context", {}).get("value")):
        return ""
    if (context := redact_result(task_name, context)) is HIDDEN:
        return HIDDEN
    for name, value in context.items():
        if isinstance(value, dict):
            context[name] = redact_result(task_name, value)
    return _indented(context)


def _hidden(error: Exception, task_name: str, subject: str) -> str:
    # The message and traceback are omitted because they may quote the data.
    logger.error(
        "VTRR['REDACT'] raised %s for task %s. The job's %s hidden.",
        type(error).__name__,
        task_name,
        subject,
    )
    return HIDDEN


def _indented(body: Any) -> str:
    return json.dumps(body, ensure_ascii=False, indent=2)
