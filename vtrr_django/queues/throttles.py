"""Throttle queues and tenants, even if the job that requests it then rolls back its transaction."""

from __future__ import annotations

import time
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import NamedTuple

from django.db import Error, connections

from vtrr_django.domain.current_job import current_job
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.values import check_delay
from vtrr_django.engines.base import Engine
from vtrr_django.engines.sql.store import in_transaction
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.logs import label, logger


class _Throttle(NamedTuple):
    engine: Engine
    partition_key: str | None
    until: float


_uncommitted: dict[str, list[_Throttle]] = {}
"""The throttles that running jobs have set inside a transaction, by lease token."""


def check_throttle(value: object) -> float:
    """Return the seconds in a duration, or in the text of a ``Retry-After`` header."""
    if isinstance(value, str):
        text = value
        with suppress(ValueError):  # If neither form matches, check_delay() reports it.
            value = max(0.0, parsedate_to_datetime(text).timestamp() - time.time())
        with suppress(ValueError):
            value = float(text)
    return check_delay(value, "seconds")


def throttle(engine: Engine, partition_key: str | None, seconds: float) -> None:
    """Call :meth:`Engine.throttle`, and remember it for :func:`repeat_throttles` if necessary."""
    job, alias = current_job(), engine.transaction_alias
    if job is not None and alias is not None and in_transaction(connections[alias]):
        entry = _Throttle(engine, partition_key, time.monotonic() + seconds)
        _uncommitted.setdefault(job.token, []).append(entry)
    engine.throttle(partition_key, seconds)


def repeat_throttles(job: LeasedJob) -> None:
    """Set a job's throttles again after it has ended. A 429 usually makes it raise an exception."""
    for engine, partition_key, until in _uncommitted.pop(job.token, ()):
        try:
            engine.throttle(partition_key, max(0.0, until - time.monotonic()))
        except (StoreUnavailable, Error) as error:
            logger.warning("The throttle from job %s may have been lost: %s", label(job), error)
