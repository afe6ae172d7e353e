"""The contents of Celery messages, including those that earlier releases left in the broker."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import fields
from datetime import datetime
from typing import Any, Final

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.payload import load_payload
from vtrr_django.exceptions import ValidationError

KIND: Final = "vtrr_kind"
"""The header that distinguishes a trigger from a call without arguments."""

TRIGGER: Final = "trigger"
CALL: Final = "call"

OLD_START: Final = "is_start"
"""The keyword argument of some of vtrr-queue's triggers."""

RETRIED: Final = "vtrr_job"
"""The keyword argument with a job that keeps its lease while it waits for a retry."""

OLD_RETRIED: Final = "task_payload"
"""What a retry's message of vtrr-queue 0.1 carries: a job that is nowhere else."""


def dump_job(job: LeasedJob) -> dict[str, Any]:
    """Return what a message needs to say about a job, as any serializer can carry it.

    Arguments travel as text: to Celery's JSON ``{"__type__": ..., "__value__": ...}`` is a type
    of its own, or an error, and others have their limits, as MessagePack for integers.
    """
    values = {field.name: getattr(job, field.name) for field in fields(job)}
    body = {"args": values.pop("args"), "kwargs": values.pop("kwargs")}
    return {
        "payload": json.dumps(body, separators=(",", ":")),
        **{
            name: value.isoformat() if isinstance(value, datetime) else value
            for name, value in values.items()
        },
    }


def load_job(values: Mapping[str, Any]) -> LeasedJob:
    """Return the job that :func:`dump_job` wrote down.

    Raises:
        ValidationError: the message is not one of ours.
    """
    try:
        ready_at = values.get("ready_at")
        args, kwargs = load_payload(values["payload"])
        return LeasedJob(
            **{
                **{name: value for name, value in values.items() if name != "payload"},
                "args": args,
                "kwargs": kwargs,
                "enqueued_at": datetime.fromisoformat(values["enqueued_at"]),
                "lease_expires_at": datetime.fromisoformat(values["lease_expires_at"]),
                "ready_at": None if ready_at is None else datetime.fromisoformat(ready_at),
            }
        )
    except (KeyError, TypeError, ValueError) as error:
        raise ValidationError(
            RETRIED, f"The retry message does not contain a valid job: {error}"
        ) from error
