"""Store a Celery message in a job. Only a Celery worker ever deserializes its body."""

from __future__ import annotations

import base64
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kombu import compression, serialization
from kombu.message import Message
from kombu.utils import json

from vtrr_django.domain.job import CELERY_MESSAGE, LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.payloads.payload import dump_payload
from vtrr_django.exceptions import ValidationError

MAX_COPY_BYTES: Final = 16 * 1024
"""Larger arguments are not copied for the admin."""

WORKER_LOST: Final = "billiard.exceptions.WorkerLostError"

_NOT_PROPERTIES: Final = {
    *("serializer", "compression", "content_type", "content_encoding", "declare", "expiration"),
    *("retry", "retry_policy", "timeout", "confirm_timeout", "headers", "exchange", "routing_key"),
}
"""Arguments of ``Producer.publish()``. Celery also has the expiration in a header."""


class _LocalMessage(Message):
    """A message without a broker. Its request knows whether it was acknowledged."""

    def ack(self, multiple: bool = False) -> None:
        pass

    def reject(self, requeue: bool = False) -> None:
        pass


@dataclass
class HeldMessage:
    """A serialized message with its route."""

    body: bytes
    content_type: str
    content_encoding: str
    headers: dict[str, Any]
    properties: dict[str, Any]
    exchange: str
    routing_key: str

    @classmethod
    def from_publish(cls, body: object, options: Mapping[str, Any]) -> HeldMessage:
        """Serialize the arguments of ``Producer.publish()``, or raise kombu's EncodeError."""
        content_type, encoding, data = serialization.dumps(body, options["serializer"])
        data = data.encode(encoding) if isinstance(data, str) else data
        headers = dict(options["headers"])
        if options["compression"]:
            data, headers["compression"] = compression.compress(data, options["compression"])
        properties = {name: options[name] for name in options.keys() - _NOT_PROPERTIES}
        exchange = getattr(options["exchange"], "name", options["exchange"]) or ""
        return cls(
            data, content_type, encoding, headers, properties, exchange, options["routing_key"]
        )

    @classmethod
    def from_options(cls, options: Mapping[str, Any]) -> HeldMessage:
        """Return the message in a job's options. Raise an exception if it is corrupt."""
        fields = json.loads(options[CELERY_MESSAGE])
        return cls(**{**fields, "body": base64.b64decode(fields["body"])})

    def to_kombu(self, app: Any, delivery_count: int, tag: str, redelivered: bool) -> Any:
        """Return the message as a worker would receive it from the broker."""
        route = {"exchange": self.exchange, "routing_key": self.routing_key}
        return _LocalMessage(  # type: ignore[no-untyped-call]
            body=self.body,
            content_type=self.content_type,
            content_encoding=self.content_encoding,
            headers=self.headers_for(delivery_count),
            properties={"priority": 0, **self.properties, "delivery_tag": tag},
            delivery_info={**route, "redelivered": redelivered},
            accept=serialization.prepare_accept_content(app.conf.accept_content),
        )

    def payload(self, args: Sequence[Any], kwargs: Mapping[str, Any], max_bytes: int) -> str:
        """Return a job's payload, with a copy of these arguments for the admin.

        Raises:
            ValidationError: The message is too large, or its headers cannot be stored.
        """
        try:
            text = json.dumps({**vars(self), "body": base64.b64encode(self.body).decode()})
        except (TypeError, ValueError) as error:
            raise ValidationError("headers", f"Cannot be stored as JSON: {error}") from error
        if len(text) > max_bytes:
            raise ValidationError("message", f"It exceeds MAX_PAYLOAD_BYTES ({max_bytes:,} bytes).")
        options = {CELERY_MESSAGE: text}
        try:
            return dump_payload(list(args), dict(kwargs), max_bytes=MAX_COPY_BYTES, options=options)
        except ValidationError:
            args = list(map(_copy, args))
            kwargs = {ascii(name).strip("'"): _copy(value) for name, value in kwargs.items()}
            return dump_payload(args, kwargs, max_bytes=sys.maxsize, options=options)

    @property
    def retries(self) -> int:
        """How often Celery had retried the task before it sent this message."""
        return int(self.headers.get("retries") or 0)

    def starts(self, job: LeasedJob) -> int:
        """Return how often a job's task has started under earlier leases."""
        return max(0, job.delivery_count - self.retries)

    def headers_for(self, delivery_count: int) -> dict[str, Any]:
        """Return the headers for a job. Requeuing it resets its retries."""
        if "retries" not in self.headers:
            return self.headers
        return {**self.headers, "retries": min(self.retries, delivery_count)}

    def failure_if_started(self, job: LeasedJob, max_starts: float = 1) -> Outcome | None:
        """Return the outcome of a job whose task may not start again."""
        if self.starts(job) < max_starts:
            return None
        return Outcome(
            kind=OutcomeKind.FAIL,
            job_id=job.id,
            token=job.token,
            runtime=0.0,
            delivery_count=job.delivery_count - 1,
            error_class=WORKER_LOST,
            reason=(
                "The worker stopped or lost its lease after the task had started, so the task may "
                "or may not have finished. It runs again only with acks_late or rerun_after_crash, "
                "and at most MAX_TIMEOUTS times."
            ),
        )


def _copy(value: object) -> object:
    """Return a value that is small and valid JSON, or else the name of its type."""
    try:
        dump_payload([value], {}, max_bytes=MAX_COPY_BYTES // 16)
    except ValidationError:
        return f"<{type(value).__name__}>"
    return value
