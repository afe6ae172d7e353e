"""Make one call for several queues of a store, instead of one for each."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.logs import logger
from vtrr_django.execution.source import QueueGroup


def in_group(
    trackers: Sequence[LeaseTracker], call: Callable[[QueueGroup], set[str]]
) -> list[LeaseTracker]:
    """Make one call for all queues of a store. Return those that need no call of their own."""
    first = trackers[0]
    try:
        if (group := first.source.group(trackers)) is None:
            return []
        first.hooks.before_store()
        names = call(group)
    except Exception:  # noqa: BLE001 - each queue's own call reports the error, or succeeds
        logger.debug("A call for several queues failed.", exc_info=True, extra=first.log_extra)
        return []
    return [tracker for tracker in trackers if tracker.name in names]
