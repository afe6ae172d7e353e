"""Keep the arguments that ``argsrepr`` or ``kwargsrepr`` hides out of jobs and their errors."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from vtrr_django.contrib.celery.reprs import REPRS, has_own_reprs
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job import LeasedJob
from vtrr_django.redact import PLACEHOLDER

_READABLE_SERIALIZERS: Final = {"json", "msgpack", "pickle", "yaml"}
"""Another serializer may encrypt the arguments."""

_NO_RETRIES_LEFT: Final = re.compile(
    r"(Can't retry [^\n]*?\]) args:.*?(?=\n\n(During handling of|The above exception)|\Z)",
    re.DOTALL,
)
"""The message of Celery's ``MaxRetriesExceededError``, up to a traceback's next exception."""


def must_hide(options: Mapping[str, Any]) -> bool:
    """Return whether a message with these options of ``publish()`` has hidden arguments."""
    has_repr = any(options.get(name) is not None for name in REPRS)
    return has_repr or options["serializer"] not in _READABLE_SERIALIZERS


def is_hidden(job: LeasedJob) -> bool:
    """Return whether the sender of a job's message has hidden its arguments."""
    return job.args == [PLACEHOLDER]


def keep_hidden(app: Any, name: str, options: dict[str, Any]) -> None:
    """If a task with hidden arguments is sending its retry, add the reprs that Celery drops."""
    task = app.current_worker_task
    if task is None or (name, options.get("task_id")) != (task.name, task.request.id):
        return
    job = current_job()
    if has_own_reprs(task) if job is None else is_hidden(job):
        for option in REPRS:
            if options.get(option) is None:
                options[option] = task.request.get(option) or PLACEHOLDER


def without_arguments(error_text: str) -> str:
    """Remove the arguments that Celery quotes when a task has no retries left."""
    return _NO_RETRIES_LEFT.sub(rf"\1 {PLACEHOLDER}", error_text)
