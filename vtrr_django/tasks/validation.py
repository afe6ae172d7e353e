"""Validate a job's arguments and options, and build the ``NewJob`` that an engine stores."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from vtrr_django.db.times import assume_time_zone
from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import check_total_size
from vtrr_django.domain.job import NewJob, expiry_time
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.domain.job.unique_keys import PREFIX, ClientKey, is_unique
from vtrr_django.domain.payloads.payload import (
    change_options,
    dump_payload,
    pack_context,
    read_metadata,
)
from vtrr_django.domain.values import Key
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.items import Items
from vtrr_django.tasks.job_options import CHECKS, Trait, options_with
from vtrr_django.tasks.locks import lock_options
from vtrr_django.tasks.task import BaseTask, Handler, Task
from vtrr_django.tasks.unique import with_unique_key

_UNIQUE = frozenset(options_with(Trait.UNIQUE))
_LOCK = frozenset(options_with(Trait.LOCK))
_PAYLOAD = options_with(Trait.PAYLOAD)
_REQUIRED = ("weight", "priority")
"""For the other options, None means that they were not given."""


def new_jobs(
    items: Items,
    *,
    max_bytes: int,
    path: str = "",
    task: Task | None = None,
    partition_key: Key = "",
    context: Mapping[str, Any] | None = None,
    resolve: Callable[[str], BaseTask | None] = lambda name: None,
) -> list[NewJob]:
    """Validate items and build their jobs. See :meth:`TaskRegistry.build` for the arguments.

    ``context`` is for items that don't have their own. ``resolve`` finds the task of an item that
    has a name, because the task may be unique or have a lock.
    """
    shared = _shared_options(context, len(items), path) if context else None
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
        options, stored = _checked_options(item, prefix), shared
        if "context" in item or (options and not options.keys().isdisjoint(_PAYLOAD)):
            stored = (shared or {}) | _payload_options(options, item.get("context"), prefix)
        payload = dump_payload(args, kwargs, max_bytes=max_bytes, path=item_path, options=stored)
        if jobs and payload == jobs[-1].payload:
            payload = jobs[-1].payload  # Jobs for many tenants share one copy.
        job = NewJob(
            job_id, name, payload, key, options.get("weight", 1), options.get("priority", 0)
        )
        if options and options.keys() - _REQUIRED:
            _check_reserved(item.get("msg_id"), prefix)
            job = _with_options(job, options, prefix)
        if task is not None:
            task.check_call(args, kwargs, item_path)
        runnable = task or resolve(name)
        if (runnable and runnable.options.unique) or not _UNIQUE.isdisjoint(options):
            job = with_unique_key(job, options, runnable, prefix)
        if (runnable and runnable.has_lock) or not _LOCK.isdisjoint(options):
            lock = lock_options(runnable, args, kwargs, options, prefix)
            job = job._replace(payload=change_options(job.payload, lock))
        jobs.append(job if job.msg_id is None else with_task_names(job, runnable))
    return jobs


def with_task_names(job: NewJob, runnable: BaseTask | None) -> NewJob:
    """Limit a job's duplicates to its own task. Messages without a tenant share their msg_ids."""
    is_task = not isinstance(runnable, Handler | None) or read_metadata(job.payload)
    if job.msg_id is None or is_unique(job.msg_id) or not (is_task or job.partition_key):
        return job
    names = (job.task_name,) if runnable is None else (runnable.name, *runnable.aliases)
    return job._replace(task_names=names)


def _shared_options(context: Mapping[str, Any], count: int, path: str) -> dict[str, Any]:
    """Return the payload options that give ``count`` jobs the caller's context."""
    packed, size = pack_context(context, "context")
    check_total_size(size * count, count, path)
    return {"context": packed}


def _checked_options(item: Mapping[str, Any], prefix: str) -> dict[str, Any]:
    """Return an item's validated options. ``prefix`` starts the paths in error messages."""
    return {
        name: CHECKS[name](
            assume_time_zone(value) if isinstance(value, datetime) else value, prefix + name
        )
        for name, value in item.items()
        if name in CHECKS and (value is not None or name in _REQUIRED)
    }


def _check_reserved(msg_id: object, prefix: str) -> None:
    """Refuse a key with which another tenant's unique job would be merged into this one."""
    if isinstance(msg_id, str) and is_unique(msg_id) and not isinstance(msg_id, ClientKey):
        raise ValidationError(prefix + "msg_id", f"Must not start with {PREFIX!r}.")


def _with_options(job: NewJob, options: Mapping[str, Any], prefix: str) -> NewJob:
    """Set the options that engines read."""
    if "delay" in options and "scheduled_at" in options:
        raise ValidationError(prefix + "delay", "Specify either delay or scheduled_at, not both.")
    return job._replace(
        id=options.get("id", job.id),
        given_id="id" in options,
        delay=options.get("delay"),
        due_at=options.get("scheduled_at"),
        msg_id=options.get("msg_id"),
        parent_id=options.get("parent_id"),
    )


def _payload_options(options: Mapping[str, Any], context: Any, prefix: str) -> dict[str, Any]:
    """Return what only workers read. Reject a job that could never start in time."""
    stored, now = {name: options[name] for name in _PAYLOAD if name in options}, datetime.now(UTC)
    delay = timedelta(seconds=options.get("delay", options.get("debounce", 0)))
    deadline = expiry_time(stored, now)
    if deadline is not None and now < deadline <= options.get("scheduled_at", now + delay):
        problem = "The job would expire before it is due. A duration counts from now."
        raise ValidationError(prefix + "expires", problem)
    if context:
        stored["context"] = pack_context(context, prefix + "context")[0]
    return stored
