"""Apply ``unique``, ``unique_on`` and ``debounce`` to a new job."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from inspect import Signature
from typing import Any

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.unique_keys import PREFIXES, is_unique
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.task import BaseTask
from vtrr_django.tasks.unique_options import check_unique_on


def is_unique_call(item: Mapping[str, Any], runnable: BaseTask | None) -> bool:
    """Return whether an item's job will be unique, and therefore cannot have a ``msg_id``."""
    kind = item.get("unique")
    if kind is None and runnable is not None:
        kind = runnable.options.unique
    return bool(kind) or item.get("debounce") is not None


def with_unique_key(
    job: NewJob, options: Mapping[str, Any], runnable: BaseTask | None, prefix: str
) -> NewJob:
    """Return the job with its key, if its validated options or its task make it unique."""
    kind, names = (
        options.get("unique", runnable and runnable.options.unique),
        options.get("unique_on"),
    )
    if "debounce" in options:
        if job.delay is not None or job.due_at is not None:
            raise ValidationError(prefix + "debounce", "Cannot be combined with another delay.")
        job = job._replace(delay=options["debounce"])
        kind = kind or "until_started"
    if not kind and names is not None and "unique" not in options:
        raise ValidationError(prefix + "unique_on", "Also specify unique or debounce.")
    if not kind or is_unique(job.msg_id):  # The HTTP client computes its keys.
        return job
    if job.msg_id is not None:
        raise ValidationError(
            prefix + "msg_id", "A unique job cannot have a msg_id. Omit it, or pass unique=False."
        )
    signature = None if runnable is None else runnable.call_signature
    if names is not None:
        names = check_unique_on(names, prefix + "unique_on", signature)
    elif runnable is not None:
        names = runnable.options.unique_on
    arguments = _identity(job.payload, signature, names, prefix)
    name = job.task_name if runnable is None else runnable.name  # It may have been an alias.
    text = json.dumps([name, job.partition_key, arguments], sort_keys=True)
    return job._replace(msg_id=PREFIXES[kind] + hashlib.sha256(text.encode()).hexdigest()[:40])


def _identity(
    payload: str, signature: Signature | None, names: tuple[str, ...] | None, prefix: str
) -> dict[str, Any]:
    """Return the arguments by name and without defaults, so that equivalent calls are equal."""
    body = json.loads(payload)
    args, named = body["args"], body["kwargs"]
    if args and names and signature is None:
        raise ValidationError(
            prefix + "unique_on",
            "The task is not registered in this process, so its arguments must be keywords.",
        )
    for name, parameter in ({} if signature is None else signature.parameters).items():
        if parameter.kind is parameter.VAR_POSITIONAL:
            named[name], args = args, []
        elif args:
            named[name], *args = args
        default = parameter.default
        if name in named and type(named[name]) is type(default) and named[name] == default:
            del named[name]
    if names is None:
        return {"args": args, "kwargs": named}
    return {"args": [], "kwargs": {name: named[name] for name in names if name in named}}
