"""Validate a job's arguments and options, and build the ``NewJob`` that an engine stores."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from typing import Any

from django.conf import settings
from django.utils import timezone

from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import check_total_size
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.domain.payloads.payload import dump_payload, pack_context
from vtrr_django.domain.settings.config import Shares
from vtrr_django.domain.settings.per_tenant import read_setting
from vtrr_django.domain.values import Key
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.task import Runnable, Task
from vtrr_django.tasks.unique import with_unique_key

_COMMON_KEYS = frozenset(("task", "partition_key", "args", "kwargs", "weight", "priority"))
"""Most items have only these keys, and skip the slower checks."""

_UNIQUE_KEYS = frozenset(("unique", "unique_on", "debounce"))


def new_jobs(
    items: Sequence[Mapping[str, Any]],
    *,
    max_bytes: int,
    path: str = "",
    task: Task | None = None,
    partition_key: Key = "",
    context: Mapping[str, Any] | None = None,
    resolve: Callable[[str], Runnable | None] = lambda name: None,
) -> list[NewJob]:
    """Validate items and build their jobs. Every way to enqueue, local or remote, calls this.

    Args:
        items: Dicts as in :meth:`Task.queue`. Without ``task``, each also has a ``task`` name and
            an optional ``partition_key`` and ``context``.
        max_bytes: The largest payload.
        path: The name of the list in error messages, or "" for a single item.
        task: The task of all items. Their arguments must match its signature.
        partition_key: The tenant of all items, which is required with ``task``.
        context: The captured context, for items that don't have their own.
        resolve: Finds the task of an item that has a name, because the task may be unique.
    """
    shared = None
    if context:
        packed, size = pack_context(context, "context")
        check_total_size(size * len(items), len(items), path)
        shared = {"context": packed}
    if task is not None:
        name = task.name
        key = checks.check_partition_key(partition_key, "partition_key", required=True)
    jobs: list[NewJob] = []
    for index, (item, job_id) in enumerate(zip(items, new_job_ids(len(items)), strict=True)):
        item_path = f"{path}[{index}]" if path else ""
        prefix = f"{item_path}." if path else ""
        if task is None:
            name = checks.check_task_name(item.get("task"), prefix + "task")
            key = checks.check_partition_key(
                item.get("partition_key", ""), prefix + "partition_key", required=False
            )
        args, kwargs = item.get("args", []), item.get("kwargs", {})
        options = shared
        if "expires" in item or "context" in item:
            options = (shared or {}) | _payload_options(item, prefix)
        payload = dump_payload(args, kwargs, max_bytes=max_bytes, path=item_path, options=options)
        if jobs and payload == jobs[-1].payload:
            payload = jobs[-1].payload  # Jobs for many tenants share one copy.
        job = _new_job(job_id, name, payload, key, item=item, prefix=prefix)
        if task is not None:
            task.check_call(args, kwargs, item_path)
        runnable = task or resolve(name)
        if (runnable and runnable.options.unique) or not _UNIQUE_KEYS.isdisjoint(item):
            job = with_unique_key(job, item, runnable, prefix)
        jobs.append(job)
    return jobs


def _new_job(
    fresh_id: str,
    task_name: str,
    payload: str,
    partition_key: str,
    *,
    item: Mapping[str, Any],
    prefix: str,
) -> NewJob:
    """Build a job with an item's options. ``prefix`` starts the paths in error messages."""
    weight, priority = 1, 0
    if "weight" in item:
        weight = checks.check_weight(item["weight"], prefix + "weight")
    if "priority" in item:
        priority = checks.check_priority(item["priority"], prefix + "priority")
    if _COMMON_KEYS.issuperset(item):
        return NewJob(fresh_id, task_name, payload, partition_key, weight, priority)

    def optional(name: str, check: Callable[[Any, str], Any]) -> Any:
        value = item.get(name)
        return None if value is None else check(value, prefix + name)

    delay = optional("delay", checks.check_delay)
    due_at = optional("scheduled_at", _check_due_at)
    if delay is not None and due_at is not None:
        raise ValidationError(prefix + "delay", "Specify either delay or scheduled_at, not both.")
    custom_id = optional("id", checks.check_job_id)
    return NewJob(
        id=fresh_id if custom_id is None else custom_id,
        given_id=custom_id is not None,
        task_name=task_name,
        payload=payload,
        partition_key=partition_key,
        weight=weight,
        priority=priority,
        delay=delay,
        due_at=due_at,
        msg_id=optional("msg_id", checks.check_msg_id),
        parent_id=optional("parent_id", checks.check_parent_id),
    )


def _payload_options(item: Mapping[str, Any], prefix: str) -> dict[str, Any]:
    """Return an item's options that only workers read. They are stored in the payload."""
    options: dict[str, Any] = {}
    if item.get("expires") is not None:
        options["expires"] = _check_expires(item, prefix)
    if item.get("context"):
        options["context"] = pack_context(item["context"], prefix + "context")[0]
    return options


def _check_expires(item: Mapping[str, Any], prefix: str) -> float | str:
    """Return a duration in seconds or a timestamp. Reject a job that could never start in time."""
    value, path, now = item["expires"], prefix + "expires", datetime.now(UTC)
    stored: float | str
    if isinstance(value, str | date) and not isinstance(value, datetime):
        problem = f"Must be seconds, a timedelta or a datetime, not {checks.describe(value)}."
        raise ValidationError(path, problem)
    if isinstance(value, datetime):
        deadline = _check_due_at(value, path)
        stored = deadline.isoformat()
    else:
        stored = checks.check_seconds(value, path, 0.001, checks.MAX_DELAY)
        deadline = now + timedelta(seconds=stored)
    due_at = now
    if name := next((name for name in ("delay", "debounce") if item.get(name) is not None), None):
        due_at += timedelta(seconds=checks.check_delay(item[name], prefix + name))
    elif item.get("scheduled_at") is not None:
        due_at = _check_due_at(item["scheduled_at"], prefix + "scheduled_at")
    if now < deadline <= due_at:
        raise ValidationError(
            path, "The job would expire before it is due. A duration counts from now."
        )
    return stored


def _check_due_at(value: Any, path: str) -> datetime:
    # A client of the HTTP API may have no settings.
    naive = isinstance(value, datetime) and timezone.is_naive(value)
    if naive and settings.configured and not settings.USE_TZ:
        value = timezone.make_aware(value)
    return checks.check_due_at(value, path)


def declared_shares(shares: Shares | None, keys: Iterable[str]) -> dict[str, float]:
    """Return the tenants' shares according to the ``SHARES`` setting. The default is 1."""
    if shares is None:
        return {}
    found = read_setting("SHARES", shares, keys, checks.check_share)
    return {key: 1.0 if share is None else share for key, share in found.items()}
