"""Enqueue the job that a periodic task describes, for one tenant or for each tenant."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

from django.apps import apps

from vtrr_django.conf import get_config
from vtrr_django.conf.errors import did_you_mean
from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import enumerate_limited
from vtrr_django.domain.hints import name_hint
from vtrr_django.domain.values import MAX_MSG_ID_LENGTH
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.enqueuing.targets import target_of
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.queues.schedules.tenants import tenants_function
from vtrr_django.tasks.discovery import load_tasks
from vtrr_django.tasks.job_options import Trait, options_without
from vtrr_django.tasks.task import BaseTask, Handler
from vtrr_django.tasks.unique import is_unique_call

_OPTIONS: Final = options_without(Trait.ONE_JOB)
KEYS: Final = ("queue", "task", "partition_key", "partitions", "args", "kwargs", *_OPTIONS)

_Tenants = tuple[list[str], list[ValidationError]]
"""The valid keys, and an error for each other one."""


def enqueue(options: Mapping[str, Any], message_id: str | None) -> list[str]:
    """Validate and enqueue the jobs, and return their ids.

    Repeating a ``message_id`` enqueues no duplicates, so redeliveries and retries are safe.
    """
    for key in options:
        if key not in KEYS:
            raise ValidationError(
                key[:100], f"Unknown key. Valid keys are {', '.join(KEYS)}.{name_hint(key, KEYS)}"
            )
    name = _required_string(options, "queue")
    get_config(name)
    queue = get_queue(name)
    runnable = _find_task(queue, _required_string(options, "task"))
    target = target_of(queue, runnable, options.get("args", []), options.get("kwargs", {}))
    item = target.item | {key: options[key] for key in _OPTIONS if key in options}
    if is_unique_call(item, runnable):
        message_id = None
    keys, invalid = _partition_keys(options, runnable)
    jobs = [
        (key, item if message_id is None else {**item, "msg_id": _msg_id(message_id, key)})
        for key in keys
    ]
    ids = queue.put_each(runnable.name, jobs)
    if invalid:
        invalid[0].add_note(f"Skipped tenants: {len(invalid):,}. Enqueued jobs: {len(ids):,}.")
        raise invalid[0]
    return ids


def _required_string(options: Mapping[str, Any], key: str) -> str:
    if key not in options:
        raise ValidationError(key, "This argument is required.")
    value = options[key]
    if not isinstance(value, str) or not value:
        raise ValidationError(key, f"Must be a non-empty string, not {checks.describe(value)}.")
    return value


def _find_task(queue: Queue, name: str) -> BaseTask:
    found = queue.resolve(name)
    if found is None:
        load_tasks()
        found = queue.resolve(name)
    if found is None:
        known = queue.runnables
        problem = (
            f"{checks.describe(name)} is not registered on queue {queue.name!r}. Registered tasks "
            f"and handlers: {', '.join(known) or 'none'}."
        )
        hint = " Tasks are loaded from the tasks.py of each installed app."
        raise ValidationError("task", problem + did_you_mean(name, known) + hint)
    return found


def _partition_keys(options: Mapping[str, Any], runnable: BaseTask) -> _Tenants:
    if "partitions" in options:
        if "partition_key" in options:
            raise ValidationError(
                "partitions", "Specify either partitions or partition_key, not both."
            )
        return _load_tenants(_required_string(options, "partitions"))
    if "partition_key" not in options and not isinstance(runnable, Handler):
        raise ValidationError(
            "partition_key",
            "A tenant is required. Specify partition_key, or set partitions to the dotted path "
            "of a function that returns tenant keys.",
        )
    key = options.get("partition_key", "")
    required = not isinstance(runnable, Handler)
    return [checks.check_partition_key(key, "partition_key", required=required)], []


def _load_tenants(path: str) -> _Tenants:
    """Call a function that returns tenant keys, validate them and remove duplicates."""
    keys = _import_function(path)()
    if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
        raise ValidationError(
            "partitions",
            f"{path}() must return an iterable of tenant keys, not {checks.describe(keys)}.",
        )
    checked: dict[str, None] = {}
    invalid = []
    for index, key in enumerate_limited(keys, "partitions"):
        where = f"{path}()[{index}], {checks.describe(key)}"
        try:
            checked[checks.check_partition_key(key, where, required=True)] = None
        except ValidationError as error:
            invalid.append(error.with_traceback(None))
    return list(checked), invalid


def _import_function(path: str) -> Any:
    """Import a function from an installed app only, because admin users choose the path."""
    if apps.get_containing_app_config(path) is None:
        raise ValidationError(
            "partitions",
            f"{checks.describe(path)} is not in an installed app. Use the dotted path of a "
            "function in one of the INSTALLED_APPS.",
        )
    return tenants_function(path, "partitions")


def _msg_id(message_id: str, partition_key: str) -> str:
    text = f"{message_id}/{partition_key}"
    if len(text) <= MAX_MSG_ID_LENGTH:
        return text
    return f"sha256/{hashlib.sha256(text.encode()).hexdigest()}"
