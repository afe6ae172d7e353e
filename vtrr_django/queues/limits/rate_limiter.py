"""Apply a queue's ``RATE`` to its leases."""

from __future__ import annotations

import time
from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import replace
from uuid import uuid4

from django.db import Error

from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import QueueStats
from vtrr_django.domain.leasing.limits import availability
from vtrr_django.domain.leasing.rate_bucket import Refund, Reservation, SharedBucket
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait
from vtrr_django.domain.settings.config import QueueRate
from vtrr_django.domain.settings.rates import MAX_REFILL, SECOND
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable

_SHARE_SECONDS = 1.0
"""How long to cache the sum of the waiting tenants' shares."""

_SETTLE_SECONDS = 0.05
"""An allowance for the time between spending a token and recording its lease."""

_RECENT_LEASES = 100


class Limiter:
    """Leases from an engine as many jobs as the rate allows."""

    def __init__(self, engine: Engine, rate: QueueRate) -> None:
        from vtrr_django.queues.limits.rate_buckets import BucketRow  # noqa: PLC0415 - it imports models

        self.engine = engine
        self._rate = rate
        self._row = BucketRow(rate.bucket, Store(rate.database))
        self._share, self._share_expires = 1.0, 0.0
        # When this process spent the tokens of its latest leases.
        self._recent: deque[tuple[float, set[str]]] = deque(maxlen=_RECENT_LEASES)

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        """Save the request's outcomes, and lease as many of its jobs as the rate allows."""
        if not request.count:
            return LeaseReply(self.engine.finish(request.outcomes))
        rate = self._rate.rate
        try:
            reservation = self._reservation(1 if rate.by_weight else request.count)
            count, wait = self._row.reserve(reservation)
        except StoreUnavailable:
            if not request.outcomes:
                raise
            count, wait = 0, 0  # Redis can still save the outcomes. The next call raises.
        if not count:
            done = self.engine.finish(request.outcomes) if request.outcomes else []
            return LeaseReply(done, wait=Wait(max(0, wait) / SECOND, whole_queue=True))
        try:
            reply = self.engine.exchange(replace(request, count=count))
        except Exception:
            self._settle(reservation, 0)  # Even if jobs were leased, they will not start.
            raise
        if reply.jobs:
            self._recent.appendleft((time.monotonic(), {job.token for job in reply.jobs}))
        used = sum(rate.cost(job.weight) for job in reply.jobs)
        if used and reservation.wanted < request.count:
            reply.wait = Wait(0.0)  # The caller must not conclude that the queue is empty.
        return replace(reply, wait=self._settle(reservation, used) or reply.wait)

    def _reservation(self, n: int) -> Reservation:
        share = None
        if len(self._rate.queues) > 1:
            if (now := time.monotonic()) >= self._share_expires:
                self._share = self.engine.waiting_share() or 1.0
                self._share_expires = now + _SHARE_SECONDS
            share = self._share
        return Reservation(
            id=uuid4().hex, queue=self.engine.name, rate=self._rate.rate, wanted=n, share=share
        )

    def _settle(self, reservation: Reservation, used: int) -> Wait | None:
        try:
            wait = self._row.settle(reservation, used)
        except (StoreUnavailable, Error) as error:
            self.engine.on_left_undone(error)  # The tokens are spent when the reservation expires.
            return None
        return None if wait is None else Wait(max(0, wait) / SECOND, whole_queue=True)

    def refund(self, leases: Mapping[str, tuple[float, int]]) -> None:
        """Refund unstarted jobs. ``leases`` has the age in seconds and weight, by lease token."""
        now, recent, spent = time.monotonic(), self._recent.copy(), Counter[float]()
        for token, (age, weight) in leases.items():
            times = (at for at, tokens in recent if token in tokens)
            spent[next(times, now - age - _SETTLE_SECONDS)] += self._rate.rate.cost(weight)
        held = [(round(min((now - at) * SECOND, MAX_REFILL)), n) for at, n in spent.items()]
        try:
            self._row.refund(Refund(self._rate.rate, held))
        except (StoreUnavailable, Error) as error:
            self.engine.on_left_undone(error)

    def add_status(self, stats: QueueStats) -> QueueStats:
        """Add the effect of ``RATE`` to an engine's statistics, which only cover throttles."""
        bucket, now = self._row.read()
        own = availability(self._rate.rate.available_at(bucket.empty_at), None, now)
        is_later = own and (stats.available_at is None or stats.available_at < own["available_at"])
        return replace(stats, **own) if is_later else stats

    def has_debt(self) -> bool:
        return self.debt_seconds() > 0

    def debt_seconds(self) -> float:
        """Return by how much :meth:`end_debt` would shorten the wait."""
        if not self._rate.rate.by_weight:
            return 0.0
        bucket, now = self._row.read()
        return max(0, (bucket.empty_at or 0) - now) / SECOND

    def end_debt(self) -> None:
        """End the wait after a job that was larger than the tokens left, with a rate by weight."""

        def change(bucket: SharedBucket, now: int) -> None:
            if bucket.empty_at is not None and bucket.empty_at > now:
                bucket.empty_at, bucket.waiting, bucket.active = now, {}, {}

        if self._rate.rate.by_weight:
            after_commit(self._rate.database, lambda: self._row.change(change))

    def skip_wait(self) -> None:
        """Refill the rate's allowance, so that tests don't have to wait."""
        self._row.change(
            lambda bucket, now: vars(bucket).update(empty_at=None, waiting={}, active={})
        )
