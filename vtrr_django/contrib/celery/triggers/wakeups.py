"""Send a trigger for the time at which a rate limit or throttle lets the next job start.

Every process that leases learns that time. The database records the trigger that has been sent, so
that a queue has one such trigger instead of one for each process. Reclaim replaces a lost one.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final, cast

from django.db import Error

from vtrr_django.contrib.celery.broker import UNRECORDED, WAKEUP
from vtrr_django.contrib.celery.triggers.dispatch import TriggerSender
from vtrr_django.contrib.celery.triggers.runner import TASK
from vtrr_django.db.store import Store
from vtrr_django.domain.leasing.rate_bucket import WAKEUP_PRECISION
from vtrr_django.domain.leasing.request import Wait
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.queue import Queue

if TYPE_CHECKING:
    from vtrr_django.queues.limits.rate_buckets import BucketRow

_PRECISION: Final = WAKEUP_PRECISION / SECOND
"""The shortest delay."""


def wakeup_of(request: Any) -> int | None:
    """Return a trigger's ``WAKEUP`` header, if it has one."""
    stamp: int | None = request.get(WAKEUP) or (request.headers or {}).get(WAKEUP)
    return stamp


class WakeupTriggers:
    """One process's wake-up triggers for one queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._row: BucketRow | None = None
        self._known_until = 0.0  # A trigger is known to arrive by then.

    def on_wait(self, wait: Wait) -> None:
        """Handle ``RunnerSetup.on_wait``. An exception would keep the leased job from running."""
        from vtrr_django.queues.limits.rate_buckets import BucketRow  # noqa: PLC0415 - it imports models

        request, now = TASK.get().request, time.monotonic()
        delay, own = max(wait.seconds, _PRECISION), wakeup_of(request)
        if request.is_eager or (
            own is None and now < self._known_until <= now + delay + _PRECISION
        ):
            return
        self._row = row = self._row or BucketRow(
            f"queue:{self._queue.name}", Store(self._queue.config.database)
        )
        try:
            stamp, delay = row.claim_wakeup(delay, own)
        except (StoreUnavailable, Error):
            stamp = UNRECORDED  # An extra trigger is harmless, and maintenance reports the outage.
        sender = cast("TriggerSender", self._queue.dispatcher)
        due = now + delay
        if stamp is None or sender.send_later(max(0.0, due - time.monotonic()), wakeup=stamp):
            self._known_until = due
