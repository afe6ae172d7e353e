"""A tenant's stored limits, and when they let its next job start.

A tenant's *plan* is its own ``PARTITION_RATE`` and ``PARTITION_LIMIT``, if those vary by tenant.
``lua/lib/rates.lua`` repeats these rules. Times are microseconds since the epoch.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.rates import MAX_WAIT, SECOND, Rate, stored_rate

SLACK = SECOND // 4
"""How long jobs still count as rate limited after a token is available, so workers can use it."""


@dataclass(slots=True)
class TenantLimits:
    """A tenant's stored concurrency limit, rate and throttle. Times are in Unix microseconds.

    An operator sets ``in_flight_limit`` and ``rate``. They override ``declared_*``, the tenant's
    ``PARTITION_LIMIT`` and ``PARTITION_RATE``. ``declared_rate`` is "" for no rate, and None until
    those are looked up. ``empty_at`` is when the rate's token bucket was empty.
    """

    in_flight_limit: int | None = None
    declared_limit: int | None = None
    rate: str | None = None
    declared_rate: str | None = None
    empty_at: int | None = None
    throttled_until: int | None = None

    def effective_limit(self, config: QueueConfig) -> int | None:
        return config.effective_limit(self.in_flight_limit, self.declared_limit)

    def effective_rate(self, config: QueueConfig) -> Rate | None:
        default = stored_rate(self.declared_rate) if config.has_plans else None
        if isinstance(config.partition_rate, Rate | None):
            default = config.partition_rate
        return stored_rate(self.rate) or default

    def is_configured(self, now: int) -> bool:
        """Return whether the tenant has a limit or throttle that doesn't come from the settings."""
        return bool(self.in_flight_limit or self.rate) or (self.throttled_until or 0) > now

    def is_timed(self, config: QueueConfig) -> bool:
        """Return whether a rate or throttle may apply, so that the time matters for leasing."""
        return bool(self.rate or self.throttled_until or config.partition_rate or config.has_plans)

    def available_at(self, config: QueueConfig) -> int:
        """Return when the rate and throttle let a job start, in Unix microseconds, maybe past."""
        rate = self.effective_rate(config)
        return max(self.throttled_until or 0, rate.available_at(self.empty_at) if rate else 0)

    def needs_plan(self, config: QueueConfig, now: int) -> bool:
        """Return whether jobs must wait for ``PARTITION_RATE`` and ``PARTITION_LIMIT`` lookups."""
        return config.has_plans and self.declared_rate is None and self.available_at(config) <= now

    def blocked_until(self, config: QueueConfig, now: int) -> int | None:
        """Return None if a job may start, or else when to check again, in Unix microseconds."""
        if (available_at := self.available_at(config)) > now:
            return min(available_at, now + MAX_WAIT)
        return now if self.needs_plan(config, now) else None

    def tokens(self, config: QueueConfig, now: int) -> float:
        """Return the number of jobs that may start now, apart from the concurrency limit."""
        if self.blocked_until(config, now) is not None:
            return 0
        rate = self.effective_rate(config)
        return math.inf if rate is None else rate.tokens(self.empty_at, now)

    def spend(self, config: QueueConfig, now: int, count: int) -> None:
        if count and (rate := self.effective_rate(config)):
            self.empty_at = rate.spend(self.empty_at, now, count)

    def describe(self, config: QueueConfig, now: int) -> dict[str, Any]:
        fields: dict[str, Any] = {"limit": self.effective_limit(config)}
        if self.is_timed(config):
            rate = self.effective_rate(config)
            fields["rate"] = rate and rate.text
            fields |= availability(self.available_at(config), self.throttled_until, now)
        return fields


def availability(available_at: int, throttled_until: int | None, now: int) -> dict[str, Any]:
    """Return the statistics that say when a job may start, given times in Unix microseconds."""
    if not (available_at := max(available_at, throttled_until or 0)):
        return {}
    fields = {"available_at": _datetime(available_at), "rate_limited": now < available_at + SLACK}
    if throttled_until is not None and throttled_until > now:
        fields["throttled_until"] = _datetime(throttled_until)
    return fields


def _datetime(microseconds: int) -> datetime:
    return datetime.fromtimestamp(microseconds / SECOND, UTC)
