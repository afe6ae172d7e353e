"""Serialize a job for a retry message. The previous release must read the same format."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import fields
from datetime import datetime
from typing import Any

from vtrr_django.contrib.celery.broker import RETRIED
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.payloads.payload import dump_payload, load_options, load_payload
from vtrr_django.exceptions import ValidationError


def dump_job(job: LeasedJob) -> dict[str, Any]:
    """Convert a job to values that every Celery serializer preserves.

    The arguments are a JSON string, because Celery's JSON gives ``__type__`` keys a special
    meaning, and MessagePack limits the size of integers.
    """
    values = {field.name: getattr(job, field.name) for field in fields(job)}
    del values["metadata"], values["earlier_attempts"]  # Only Django's tasks use these.
    args, kwargs, options = values.pop("args"), values.pop("kwargs"), values.pop("options")
    body = {"args": args, "kwargs": kwargs, **({"options": options} if options else {})}
    try:
        payload = json.dumps(body, separators=(",", ":"))
    except TypeError:  # The arguments have types such as UUID.
        payload = dump_payload(args, kwargs, max_bytes=sys.maxsize, options=options)
    return {
        "payload": payload,
        **{
            name: value.isoformat() if isinstance(value, datetime) else value
            for name, value in values.items()
        },
    }


def load_job(values: Mapping[str, Any]) -> LeasedJob:
    """Reverse :func:`dump_job`, or raise ValidationError."""
    try:
        ready_at = values.get("ready_at")
        args, kwargs = load_payload(values["payload"])
        return LeasedJob(
            **{
                **{name: value for name, value in values.items() if name != "payload"},
                "args": args,
                "kwargs": kwargs,
                "options": load_options(values["payload"]) or None,
                "enqueued_at": datetime.fromisoformat(values["enqueued_at"]),
                "lease_expires_at": datetime.fromisoformat(values["lease_expires_at"]),
                "ready_at": None if ready_at is None else datetime.fromisoformat(ready_at),
            }
        )
    except (KeyError, TypeError, ValueError) as error:
        raise ValidationError(
            RETRIED, f"The retry message does not contain a valid job: {error}"
        ) from error
