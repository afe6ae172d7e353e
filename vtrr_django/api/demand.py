"""Lease for the slots of a remote worker, which sends their number in a header."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from django.db import Error

from vtrr_django.api.endpoint import ApiCall
from vtrr_django.domain.http.protocol import CONCURRENCY_HEADER
from vtrr_django.domain.leasing.demand import DEMAND, REPORT_SECONDS, Demand
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.queues.queue import Queue

_MAX_DIGITS: Final = 6
_MAX_WORKERS: Final = 1000

_reports: dict[tuple[str, str], tuple[float, int]] = {}
"""For each queue and worker, when this process last reported its slots, and the sum for all."""


@contextmanager
def demand_of(call: ApiCall, worker_id: str, limit: int) -> Iterator[None]:
    """Treat a claim as one slot's batch if it has the header. Otherwise each job has a slot."""
    demand = Demand()
    if (text := call.request.headers.get(CONCURRENCY_HEADER)) is not None:
        if not (text.isdecimal() and len(text) <= _MAX_DIGITS and int(text)):
            raise ValidationError(CONCURRENCY_HEADER, "Must be a positive integer.")
        demand = Demand((limit,), _capacity(call.queue, worker_id, int(text)))
    outer = DEMAND.set(demand)
    try:
        yield
    finally:
        DEMAND.reset(outer)


def _capacity(queue: Queue, worker_id: str, slots: int) -> int:
    now = time.monotonic()
    reported_at, total = _reports.get((queue.name, worker_id), (-math.inf, 0))
    if queue.config.reserve and now - reported_at >= REPORT_SECONDS:
        try:
            total = queue.source.report_slots(worker_id, slots)
        except (StoreUnavailable, Error) as error:  # Redis can lease without the database.
            queue.engine.on_left_undone(error)
        if len(_reports) >= _MAX_WORKERS:
            _reports.clear()
        _reports[queue.name, worker_id] = now, total
    return max(slots, total)
