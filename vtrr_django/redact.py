"""Apply ``VTRR["REDACT"]`` to a job's data before it is displayed."""

from __future__ import annotations

import json
import logging
import textwrap
from collections.abc import Mapping
from typing import Any, Final, cast

from vtrr_django.conf import get_settings
from vtrr_django.domain.payloads.payload import load_options, load_payload, load_result
from vtrr_django.domain.values import pluralize
from vtrr_django.steps.records import CALL_PREFIX, INTERNAL, KEPT_SLOT, Saved

logger = logging.getLogger("vtrr_django.redact")

HIDDEN: Final = "(Hidden because VTRR['REDACT'] failed for this job. See the log.)"

PLACEHOLDER: Final = "<hidden>"
"""Stands for the arguments that the sender of a Celery message has hidden."""

HIDDEN_OPTION: Final = "hidden"
"""Marks a payload that has such arguments."""

MAX_STEP_LENGTH: Final = 2000


def arguments_for_people(task_name: str, payload: str) -> str:
    """Return a job's redacted arguments as indented JSON.

    ``payload`` is the JSON text ``{"args": [...], "kwargs": {...}}``. The ``REDACT`` function
    receives the task name and copies of the arguments, and returns JSON-serializable ``(args,
    kwargs)``. If it fails, all arguments are hidden. Values such as UUIDs stay strings, so that a
    function that masks strings also masks them.
    """
    if get_settings().redact is not None or _is_hidden(payload):
        if (arguments := visible_arguments(task_name, payload)) is None:
            return HIDDEN
        return _indented({"args": arguments[0], "kwargs": arguments[1]})
    try:
        body = json.loads(payload)
    except ValueError:
        return payload
    if isinstance(body, dict):
        body.pop("metadata", None)
        body.pop("options", None)
    return _indented(body)


def visible_arguments(
    task_name: str, payload: str, *, log: bool = True
) -> tuple[list[Any], dict[str, Any]] | None:
    """Return a job's redacted args and kwargs as JSON values, or None if they must be hidden."""
    if _is_hidden(payload):
        return [PLACEHOLDER], {}
    redact = get_settings().redact
    try:
        args, kwargs = load_payload(payload)
        if redact is not None:
            args, kwargs = redact(task_name, args, kwargs)
            args, kwargs = json.loads(json.dumps([list(args), dict(kwargs)]))
    except Exception as error:  # noqa: BLE001 - any failure must hide the arguments
        if log and redact is not None:
            _hidden(error, task_name, "arguments are")
        return None
    return args, kwargs


def _is_hidden(payload: str) -> bool:
    return f'"{HIDDEN_OPTION}":' in payload and HIDDEN_OPTION in load_options(payload)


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


def steps_for_people(task_name: str, steps: Mapping[str, Saved], indent: str = "") -> str:
    """Return a line for each step and loop. Cursors are left out.

    ``REDACT`` receives each step's value as it does a result, and then by its name in ``kwargs``.
    """
    lines = []
    for key, saved in steps.items():
        name = key
        if key.startswith(CALL_PREFIX) and (saved.error or saved.inner):
            name = key.removeprefix(CALL_PREFIX).partition(" ")[2]
            text = f"raised {saved.error.details['class']}" if saved.error else "not finished"
        elif key == KEPT_SLOT:
            name, text = "Kept its slot", saved.details["problem"]
        elif key.startswith(INTERNAL):
            continue
        elif saved.done is None:
            value = redact_result(task_name, load_result(saved.value)["value"])
            named = HIDDEN if value is HIDDEN else redact_result(task_name, {name: value})
            text = HIDDEN if named is HIDDEN else _indented(cast("dict[str, Any]", named).get(name))
        elif saved.finished:
            text = f"finished after {pluralize(saved.done, 'item')}"
        else:
            total = "" if saved.total is None else f" of {saved.total:,}"
            text = f"{pluralize(saved.done, 'item')}{total} finished"
        if len(text) > MAX_STEP_LENGTH:
            text = f"{text[:MAX_STEP_LENGTH]}…"
        lines.append(textwrap.indent(f"{name}: {text}", indent))
        if saved.inner:
            lines.append(steps_for_people(task_name, saved.inner, indent + "  "))
    return "\n".join(lines)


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
