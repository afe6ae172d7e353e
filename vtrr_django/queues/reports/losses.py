"""Describe the jobs that Redis has lost, for pages and commands."""

from __future__ import annotations

from collections.abc import Iterable

from vtrr_django.engines.shared import losses
from vtrr_django.exceptions import OUTAGE_ERRORS
from vtrr_django.queues.queue import Queue


def loss_warnings(queues: Iterable[Queue]) -> list[str]:
    """Return a warning for each recent loss, or none in an outage, which every caller reports."""
    try:
        return list(map(str, losses.find([queue.engine for queue in queues])))
    except OUTAGE_ERRORS:
        return []
