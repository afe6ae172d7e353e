"""Enqueue the job that a periodic task describes, for one tenant or for each tenant."""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import Iterable, Mapping
from typing import Any, Final

from django.apps import apps
from django.utils.module_loading import autodiscover_modules, import_string

from vtrr_django.conf import get_config
from vtrr_django.conf.errors import did_you_mean
from vtrr_django.domain import values as checks
from vtrr_django.domain.calls.job_options import ITEM_KEYS
from vtrr_django.domain.calls.messages import decode, encode, refuse_unknown
from vtrr_django.domain.chunks import enumerate_limited
from vtrr_django.domain.values import MAX_MSG_ID_LENGTH
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import get_queue
from vtrr_django.tasks.task import Handler, Runnable, Task

_UNSUPPORTED: Final = ("id", "msg_id", "parent_id", "scheduled_at")
"""These options identify one job or one time, so a recurring job cannot have them."""

_ITEM: Final = tuple(key for key in ITEM_KEYS if key not in _UNSUPPORTED)
KEYS: Final = ("queue", "task", "partition_key", "partitions", *_ITEM)


def enqueue(options: Mapping[str, Any], message_id: str | None) -> list[str]:
    """Validate and enqueue the jobs, and return their ids.

    Repeating a ``message_id`` enqueues no duplicates, so redeliveries and retries are safe.
    """
    for key in options:
        if key not in KEYS:
            raise ValidationError(
                key[:100],
                f"Unknown key. Valid keys are {', '.join(KEYS)}.{did_you_mean(key[:100], KEYS)}",
            )
    name = _required_string(options, "queue")
    get_config(name)
    queue = get_queue(name)
    runnable = _find_task(queue, _required_string(options, "task"))
    item = {key: options[key] for key in _ITEM if key in options}
    item |= _checked_call(runnable, options.get("args", []), options.get("kwargs", {}))
    if options.get("unique", runnable.options.unique) or options.get("debounce") is not None:
        message_id = None  # A unique job cannot have a msg_id.
    jobs = [
        (key, item if message_id is None else {**item, "msg_id": _msg_id(message_id, key)})
        for key in _partition_keys(options, runnable)
    ]
    return queue.put_each(runnable.name, jobs)


def _required_string(options: Mapping[str, Any], key: str) -> str:
    if key not in options:
        raise ValidationError(key, "This argument is required.")
    value = options[key]
    if not isinstance(value, str) or not value:
        raise ValidationError(key, f"Must be a non-empty string, not {checks.describe(value)}.")
    return value


def _find_task(queue: Queue, name: str) -> Runnable:
    found = queue.resolve(name)
    if found is None:
        autodiscover_modules("tasks")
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


def _checked_call(runnable: Runnable, args: Any, kwargs: Any) -> dict[str, Any]:
    if not isinstance(args, (list, tuple)):
        raise ValidationError("args", f"Must be a list, not {checks.describe_kind(args)}.")
    if not isinstance(kwargs, Mapping):
        raise ValidationError("kwargs", f"Must be a dict, not {checks.describe_kind(kwargs)}.")
    if isinstance(runnable, Handler):
        if args:
            raise ValidationError(
                "args", "Must be empty for a handler. Put the message's fields in kwargs."
            )
        message: Any = decode(runnable.message_type, dict(kwargs), on_unknown=refuse_unknown)
        return {"kwargs": encode(message, max_bytes=runnable.owner.config.max_payload_bytes)}
    if isinstance(runnable, Task):
        runnable.check_call(args, kwargs, "")
    return {}


def _partition_keys(options: Mapping[str, Any], runnable: Runnable) -> list[str]:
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
    return [checks.check_partition_key(key, "partition_key", required=required)]


def _load_tenants(path: str) -> list[str]:
    """Call a function that returns tenant keys, validate them and remove duplicates."""
    keys = _import_function(path)()
    if isinstance(keys, (str, bytes)) or not isinstance(keys, Iterable):
        raise ValidationError(
            "partitions",
            f"{path}() must return an iterable of tenant keys, not {checks.describe(keys)}.",
        )
    checked: dict[str, None] = {}
    for index, key in enumerate_limited(keys, "partitions"):
        where = f"{path}()[{index}], {checks.describe(key)}"
        checked[checks.check_partition_key(key, where, required=True)] = None
    return list(checked)


def _import_function(path: str) -> Any:
    """Import a function from an installed app only, because admin users choose the path."""
    if apps.get_containing_app_config(path) is None:
        raise ValidationError(
            "partitions",
            f"{checks.describe(path)} is not in an installed app. Use the dotted path of a "
            "function in one of the INSTALLED_APPS.",
        )
    try:
        found = import_string(path)
    except ImportError as error:
        raise ValidationError("partitions", f"Could not import {path!r}: {error}.") from error
    if not callable(found) or inspect.iscoroutinefunction(found):
        raise ValidationError(
            "partitions",
            f"{path} must be a synchronous function.",
        )
    return found


def _msg_id(message_id: str, partition_key: str) -> str:
    text = f"{message_id}/{partition_key}"
    if len(text) <= MAX_MSG_ID_LENGTH:
        return text
    return f"sha256/{hashlib.sha256(text.encode()).hexdigest()}"
