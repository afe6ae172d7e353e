"""Throttle queues and tenants, even if the requesting job's transaction is rolled back.

A job that gets an HTTP 429 usually raises an exception, which would undo its throttle.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC
from email.utils import parsedate_to_datetime

from django.db import Error, connections

from vtrr_django.db.store import in_transaction
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.values import check_delay, describe
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.execution.logs import label, logger

_deferred: dict[str, list[Callable[[], None]]] = {}
"""The throttles that running jobs have requested inside a transaction, by lease token."""

_HEADER_VALUE = re.compile(r"[\d. ]+(?=,|$)|[^,][^:]*:[^,]*|[^,]+")
"""Matches one value of the header. A comma before a date's time doesn't end the value."""


def parse_retry_after(header: str) -> float | None:
    """Return the seconds in a ``Retry-After`` header, or None if it has no valid value.

    HTTP clients join the values of a repeated header with commas. The longest one applies.
    """
    waits = []
    for text in _HEADER_VALUE.findall(header):
        with suppress(ValueError):  # The text can have either form.
            waits.append(float(text))
        with suppress(ValueError, OverflowError):
            date = parsedate_to_datetime(text)
            waits.append(
                max(0.0, date.replace(tzinfo=date.tzinfo or UTC).timestamp() - time.time())
            )
    return max(waits, default=None)


def check_throttle(value: object) -> float:
    """Return the seconds in a duration, or in the text of a ``Retry-After`` header."""
    if isinstance(value, str) and (seconds := parse_retry_after(value)) is not None:
        value = seconds
    if isinstance(value, str | bytes):
        problem = f"Must be seconds, a timedelta or a Retry-After value, not {describe(value)}."
        raise ValidationError("seconds", problem)
    return check_delay(value, "seconds")


def throttle(engine: Engine, partition_key: str | None, seconds: float) -> None:
    """Throttle a tenant or queue. In a job's transaction, wait for the commit or job's end."""
    job, alias, until = current_job(), engine.transaction_alias, time.monotonic() + seconds

    def apply() -> None:
        engine.throttle(partition_key, max(0.0, until - time.monotonic()))

    if job is None or alias is None or not in_transaction(connections[alias]):
        apply()
    else:
        _deferred.setdefault(job.token, []).append(apply)
        after_commit(alias, apply)


def has_deferred_throttles(job: LeasedJob) -> bool:
    """Return whether the job has requested a throttle inside a transaction."""
    return job.token in _deferred


def apply_deferred_throttles(job: LeasedJob) -> None:
    """Apply the throttles from an ended job's transactions. Repeating one changes nothing."""
    for apply in _deferred.pop(job.token, ()):
        try:
            apply()
        except (StoreUnavailable, Error) as error:
            logger.warning("The throttle from job %s may have been lost: %s", label(job), error)
