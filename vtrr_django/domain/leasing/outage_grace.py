"""Let workers renew their leases after an outage, before another process reclaims them."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final, TypeVar

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import StoreUnavailable

T = TypeVar("T")

GRACE_SECONDS: Final = 25.0
"""How long a worker may need to notice a silent connection and to renew over a new one."""

MIN_GAP_SECONDS: Final = 2.5
"""This exceeds the polling interval of an idle worker."""

STARTUP_GAP_SECONDS: Final = 300.0
"""A new process assumes that an outage may have begun one lease and this long ago."""


class Contact:
    """Tracks when this process last reached a queue's store, to detect outages.

    After an error or a long gap, other workers may have been cut off too, so their leases get a
    grace period. It is saved in the store, so that other processes respect it as well. Threads need
    no lock, because each one that notices the gap grants the same grace period.

    A connection's health check can outlast an outage and reconnect without an error. ``lost_at``
    therefore returns the ``time.monotonic()`` when this process last gave up a connection.
    """

    def __init__(
        self,
        grant_grace: Callable[[float, float], object],
        lost_at: Callable[[], float] = lambda: -math.inf,
    ) -> None:
        self._grant_grace, self._lost_at = grant_grace, lost_at
        self._reached_at: float | None = None
        self._failed = False

    def assume(self) -> None:
        """Assume that there was no outage, so that expired leases are reclaimed at once."""
        self._reached_at, self._failed = time.monotonic(), False

    def begin(self) -> None:
        """Assume that there was no outage before this process's first call to the store."""
        if self._reached_at is None:
            self.assume()

    def call(self, config: QueueConfig, operation: Callable[[float], T]) -> T:
        """Call an operation that may reclaim leases, after granting a grace period if necessary.

        The operation gets the ``time.monotonic()`` after which it must not reclaim any more.
        """
        now = time.monotonic()
        was_cut_off = self._reached_at is not None and self._lost_at() > self._reached_at
        if self._reached_at is None:
            self._reached_at = now - STARTUP_GAP_SECONDS - config.lease_seconds
        # A healthy lease always has half of its time left.
        gap, max_gap = now - self._reached_at, max(MIN_GAP_SECONDS, config.lease_seconds / 4)
        try:
            if self._failed or (gap > max_gap and config.heartbeat):
                # Reconnecting after a real outage takes time, however short the leases are.
                is_long = (self._failed or was_cut_off) and gap > config.lease_seconds
                seconds = gap if is_long else config.lease_seconds / 2
                self._grant_grace(min(GRACE_SECONDS, seconds), gap)
                self._failed = False
            result = operation(now + max_gap)
        except StoreUnavailable:
            self._failed = True
            raise
        self._reached_at = max(self._reached_at, now)
        return result
