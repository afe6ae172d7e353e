"""Build a batch's callback when the batch is created, and add the counts when it has finished.

The process that enqueues it therefore doesn't need to import the task.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.batch_status import BATCH_OPTION, BatchStatus, callback_id
from vtrr_django.domain.payloads.payload import change_options, load_payload, with_arguments
from vtrr_django.domain.values import MAX_PRIORITY, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.enqueuing.base import BaseQueue, logger
from vtrr_django.queues.enqueuing.targets import target_of
from vtrr_django.tasks.job_options import Trait, options_with
from vtrr_django.tasks.using import TaskWithOptions

PAYLOAD_MARK = '"payload":'
"""The text in a stored callback that still has its arguments."""

_IGNORED = ("id", "msg_id", "parent_id", "priority", *options_with(Trait.UNIQUE))


def check_supported(queue: BaseQueue, other: BaseQueue, path: str) -> None:
    """Raise a ValidationError if a batch of ``queue`` cannot have jobs in ``other``."""
    if other.holds_for:
        raise ValidationError(
            path, f"Queue {other.name!r} uses make_fair(), so it can't have batches."
        )
    if other.config.database != queue.config.database:
        raise ValidationError(
            path,
            f"Queue {other.name!r} has another DATABASE than queue {queue.name!r}, so its jobs "
            "cannot be part of this batch.",
        )


def dump_callback(
    queue: BaseQueue, then: object, kwargs: Mapping[str, Any], key: str
) -> dict[str, Any]:
    """Validate a callback, and return the batch's fields for it."""
    try:
        target = target_of(queue, then, [{}], kwargs)
    except ValidationError as error:
        if error.path.startswith("kwargs"):
            raise
        if kwargs and error.path != "task":
            problem = f"The callback is called with (batch, **kwargs). {error.problem}"
            raise ValidationError("kwargs", problem) from None
        detail = f", not {describe(then)}." if error.path == "task" else f". {error.problem}"
        problem = f"Must be a queue's task or a Django task that takes the counts as a dict{detail}"
        raise ValidationError("then", problem) from None
    other = queue.sibling(target.queue)
    check_supported(queue, other, "then")
    given = then.options if isinstance(then, TaskWithOptions) else {}
    if ignored := [name for name in _IGNORED if given.get(name)]:
        text = "The callback %s has its batch's id and top priority, and is not merged, despite %s."
        logger.warning(text, target.item["task"], ", ".join(ignored), extra={"queue": queue.name})
    item = {"partition_key": key, **target.item, "priority": MAX_PRIORITY}
    with other.build([item], runnable=target.runnable) as [built]:
        job = target.prepare(built, datetime.now(UTC))
    if job.due_at is not None:
        raise ValidationError("then", "A callback can have a delay, but not a due time.")
    kept = ("payload", "partition_key", "weight", "priority", "delay")
    stored = {"queue": other.name} | {name: getattr(job, name) for name in kept}
    return {"callback": job.task_name, "callback_job": json.dumps(stored)}


def load_callback(
    queue: BaseQueue, stored: str, batch: BatchStatus, *, only_stopped: bool
) -> tuple[BaseQueue, NewJob]:
    """Return the callback's queue and its job. See ``BatchStatus.summary()``."""
    fields = json.loads(stored)
    summary = batch.summary(only_stopped=only_stopped)
    payload = with_arguments(fields.pop("payload"), [summary])
    payload = change_options(payload, {BATCH_OPTION: batch.id})
    other, job_id = queue.sibling(fields.pop("queue")), callback_id(batch.id, batch.run)
    return other, NewJob(job_id, str(batch.callback), payload, given_id=True, **fields)


def without_payload(stored: str) -> str:
    """Return a callback without its arguments, once its batch cannot reopen."""
    fields = json.loads(stored)
    fields.pop("payload", None)
    return json.dumps(fields)


def callback_kwargs(stored: str) -> dict[str, Any]:
    """Return the keyword arguments of a callback that is a Django task, which are plain JSON."""
    return load_payload(json.loads(stored)["payload"])[1]


def callback_queue(stored: str) -> str:
    """Return the name of a callback's queue."""
    return str(json.loads(stored)["queue"])


def stored_prefix(queue: str) -> str:
    """Return the text with which the stored callbacks of a queue begin."""
    return f'{{"queue": "{queue}",'
