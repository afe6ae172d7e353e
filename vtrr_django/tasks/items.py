"""Convert the arguments of a task's ``enqueue()`` and ``queue()`` to items for ``put()``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async

from vtrr_django.domain.chunks import check_total_size, enumerate_limited
from vtrr_django.domain.context.current_tenant import CURRENT, task_tenant
from vtrr_django.domain.payloads.payload import payload_size
from vtrr_django.domain.values import Key, child_path, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.job_options import ENQUEUE_KEYWORDS, ITEM_KEYS
from vtrr_django.tasks.parameters import option_hints

Items = Sequence[Mapping[str, Any]]

_ITEM_KEYS = frozenset(ITEM_KEYS)
_QUEUE_HINT = (
    'queue() takes a list, with a dict such as {"args": [...]} for each job. To add one job, call '
    "enqueue()."
)


async def atask_tenant(partition_key: Key) -> Key:
    """Resolve the tenant in a thread, because ``REQUEST_TENANT`` may query the database."""
    return await sync_to_async(task_tenant)(CURRENT) if partition_key is CURRENT else partition_key


def enqueue_item(
    args: Sequence[Any], /, *, kwargs: Mapping[str, Any] | None = None, **more: Any
) -> dict[str, Any]:
    """Convert the arguments of :meth:`Task.enqueue` to an item of :meth:`Task.queue`."""
    options = {name: more.pop(name) for name in ENQUEUE_KEYWORDS if name in more}
    return {"args": list(args), "kwargs": merge_kwargs(kwargs, more), **options}


def merge_kwargs(kwargs: Mapping[str, Any] | None, keywords: dict[str, Any]) -> dict[str, Any]:
    """Combine the ``kwargs`` argument of :meth:`Task.enqueue` with its other keywords."""
    if kwargs is None:
        return keywords
    if not isinstance(kwargs, Mapping):
        raise ValidationError("kwargs", f"Must be a dict, not {describe(kwargs)}.")
    return {**kwargs, **keywords}


def tenant_and_tasks(first: Any, tasks: Any) -> tuple[Key, Any]:
    """Return the two arguments of :meth:`Task.queue`, whose caller may have omitted the first."""
    if tasks is not None:
        return first, tasks
    if isinstance(first, Iterable) and not isinstance(first, str):
        return CURRENT, first
    raise ValidationError("tasks", f"This argument is required. {_QUEUE_HINT}")


def checked_items(tasks: object, max_bytes: int) -> list[Mapping[str, Any]]:
    """Read the items, stopping at the first limit so that a generator cannot fill the memory."""
    if isinstance(tasks, (str, bytes, Mapping)) or not isinstance(tasks, Iterable):
        raise ValidationError(
            "tasks", f"Must be a list of dicts, not {describe(tasks)}. {_QUEUE_HINT}"
        )
    items: list[Mapping[str, Any]] = []
    size = 0
    for index, item in enumerate_limited(tasks, "tasks"):
        path = f"tasks[{index}]"
        if type(item) is not dict and not isinstance(item, Mapping):
            raise ValidationError(path, f"Must be a dict, not {describe(item)}. {_QUEUE_HINT}")
        if not _ITEM_KEYS.issuperset(item):
            unknown = item.keys() - _ITEM_KEYS
            raise ValidationError(
                child_path(path, min(map(str, unknown))),
                f"Unknown key. Valid keys are {', '.join(ITEM_KEYS)}."
                f"{option_hints(unknown, ITEM_KEYS)}",
            )
        args, kwargs = item.get("args", ()), item.get("kwargs", {})
        size += payload_size(args, kwargs, max_bytes=max_bytes, path=path)
        check_total_size(size, index + 1, "tasks")
        items.append(item)
    return items


async def achecked_items(tasks: object, max_bytes: int) -> list[Mapping[str, Any]]:
    """Asynchronous version of :func:`checked_items`."""
    if isinstance(tasks, Sequence):
        return checked_items(tasks, max_bytes)
    # A generator or a QuerySet may query the database.
    return await sync_to_async(checked_items)(tasks, max_bytes)
