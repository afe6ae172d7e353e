"""Estimate when a tenant's or a batch's jobs will finish, from the tenant's recent rate."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from vtrr_django.domain.batch_status import BatchStatus
from vtrr_django.domain.job import PartitionStats

SLOT: Final = timedelta(seconds=10)
"""Finished jobs are counted per slot. Each worker saves its counts about once in this time."""

_SLOT_SECONDS = SLOT.seconds
_MIN_SLOTS = 6
_ENOUGH_JOBS = 20


@dataclass(frozen=True, kw_only=True, slots=True)
class Estimate:
    """When some jobs will probably have finished, if their rate stays the same.

    Attributes:
        jobs: The number of jobs that must finish first.
        per_second: How many of the tenant's jobs recently finished per second.
    """

    jobs: int
    per_second: float
    remaining: timedelta
    finishes_at: datetime


def add_finishes(text: str, slot: int, jobs: int) -> str:
    """Add to one slot of a sample's comma-separated counts."""
    if not jobs:
        return text
    counts = text.split(",")
    counts += [""] * (slot + 1 - len(counts))
    counts[slot] = str(int(counts[slot] or 0) + jobs)
    return ",".join(counts)


class Finishes:
    """When tenants' jobs finished. ``samples`` has each sample's start in microseconds and text."""

    def __init__(self, now: datetime) -> None:
        self.now = now
        self.samples: dict[str, list[tuple[int, str]]] = defaultdict(list)

    def estimate(self, tenant: PartitionStats, batch: BatchStatus | None = None) -> Estimate | None:
        """Estimate when a tenant's ready and running jobs, or one of its batches, will finish."""
        jobs = tenant.ready + tenant.leased
        if not jobs or tenant.paused or (batch and not batch.pending):
            return None
        if not (rate := self._rate(tenant)):
            return None
        if batch is not None:
            # A batch without progress may be waiting behind all of the tenant's other jobs.
            jobs = max(batch.pending, 0 if batch.completed + batch.failed else jobs)
        remaining = timedelta(seconds=jobs / rate)
        if tenant.throttled_until is not None:
            remaining += max(tenant.throttled_until - self.now, timedelta())
        return Estimate(
            jobs=jobs, per_second=rate, remaining=remaining, finishes_at=self.now + remaining
        )

    def _rate(self, tenant: PartitionStats) -> float | None:
        """Return the jobs per second in the last minute, or longer if few jobs finished in it."""
        current = _slot(self.now.timestamp())  # Some workers have not reported for it yet.
        # Before its oldest job was ready, the tenant may have been idle.
        busy_since = _slot((tenant.oldest_ready_at or self.now).timestamp())
        counts = {
            _slot(start / 1_000_000) + index: int(count)
            for start, text in self.samples.get(tenant.partition_key, ())
            for index, count in enumerate(text.split(","))
            if count
        }
        jobs, rate = 0, None
        for slot in sorted((slot for slot in counts if slot < current), reverse=True):
            enough = rate is not None and jobs >= _ENOUGH_JOBS
            if slot < current - _MIN_SLOTS and (enough or slot < busy_since):
                break
            if jobs:  # The oldest slot only marks the start, because it may be partly idle.
                rate = jobs / ((current - slot - 1) * _SLOT_SECONDS)
            jobs += counts[slot]
        return rate


def _slot(timestamp: float) -> int:
    return int(timestamp // _SLOT_SECONDS)
