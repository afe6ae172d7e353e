"""Estimate when a tenant's or a batch's jobs will finish, from the tenant's recent rate."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property
from itertools import islice
from typing import Final, NamedTuple

from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.job.batch_status import BatchStatus

SLOT: Final = timedelta(seconds=10)
"""Finished jobs are counted per time slot of this length. Workers save about once per slot."""

MAX_COMPARED: Final = 100
"""How many of the largest backlogs an estimate considers, as they free workers when they end."""

_SLOT_SECONDS = SLOT.seconds
_MIN_SLOTS = 3
_ENOUGH_JOBS = 20


def add_finishes(text: str, slot: int, jobs: int) -> str:
    """Add ``jobs`` at index ``slot`` of ``text``, finished job counts per 10 s such as "3,,5"."""
    if not jobs:
        return text
    counts = text.split(",")
    counts += [""] * (slot + 1 - len(counts))
    counts[slot] = str(int(counts[slot] or 0) + jobs)
    return ",".join(counts)


@dataclass(slots=True)
class Finishes:
    """When a tenant's jobs finished, and how long they ran on average.

    Each sample is a start in Unix microseconds, and comma-separated job counts per 10 seconds.
    """

    samples: list[tuple[int, str]] = field(default_factory=list)
    seconds_per_job: float = 0.0


class HeldJobs(NamedTuple):
    """A tenant's jobs that wait for locks.

    Attributes:
        since: When the first began to wait.
        rounds: How many must run one after another, in the lock with the longest backlog.
        is_stalled: Whether that lock waits for a retry or for another queue.
        usual_seconds: How long the slowest lock takes if its task runs as long as it usually does.
    """

    jobs: int = 0
    since: datetime | None = None
    rounds: float = 0.0
    is_stalled: bool = False
    usual_seconds: float = 0.0


class _Pace(NamedTuple):
    """A tenant's jobs per second, the workers it occupies, and the seconds since a job finished."""

    per_second: float
    workers: float
    silent_seconds: float


class Forecast:
    """Estimates finish times for one queue. ``tenants`` is sorted by backlog, largest first."""

    def __init__(
        self,
        depth: QueueStats,
        tenants: Sequence[PartitionStats],
        finishes: Mapping[str, Finishes],
        now: datetime,
        held: Mapping[str, HeldJobs] | None = None,
    ) -> None:
        self._held = defaultdict(HeldJobs, held or {})
        self._depth = depth
        self._tenants = {tenant.partition_key: tenant for tenant in tenants}
        self._finishes = finishes
        self._now = now

    def estimate(self, key: str, batch: BatchStatus | None = None) -> Estimate | None:
        """Estimate when a tenant's ready, running and held jobs, or one batch, will finish."""
        tenant = self._tenants.get(key)
        if tenant is None or tenant.paused or self._depth.paused or (batch and not batch.pending):
            return None
        held = self._held[key]
        if batch is not None and batch.pending <= tenant.ready + tenant.leased:
            held = HeldJobs()  # Nothing shows that its members wait for a lock.
        jobs = total = tenant.ready + tenant.leased + held.jobs
        if not jobs or held.is_stalled or (pace := self._pace(tenant)) is None:
            return None
        if batch is not None:
            # A batch without progress may be waiting behind all of the tenant's other jobs.
            jobs = max(batch.pending, 0 if batch.completed + batch.failed else jobs)
        # No number of workers makes a lock's jobs finish sooner than this.
        least = held.rounds * min(1, jobs / total) * self._finishes[key].seconds_per_job
        seconds = max(least, jobs / pace.per_second)
        if held.usual_seconds * min(1, jobs / total) > 1.5 * seconds:
            return None  # The rate is mostly that of quicker jobs than the lock's.
        if tenant.throttled_until is not None:
            seconds += max((tenant.throttled_until - self._now).total_seconds(), 0.0)
        elif self._has_stalled(tenant, pace, seconds):
            return None
        elif tenant.ready and tenant.rate is None:
            seconds = max(least, self._as_others_finish(tenant, pace, seconds))
        remaining = timedelta(seconds=seconds)
        return Estimate(
            jobs=jobs,
            per_second=pace.per_second,
            remaining=remaining,
            finishes_at=self._now + remaining,
        )

    def _has_stalled(self, tenant: PartitionStats, pace: _Pace, seconds: float) -> bool:
        """Return whether the jobs are much slower than earlier ones, or no worker takes them."""
        is_ignored = not (self._depth.leased or self._depth.rate_limited) and tenant.may_run
        is_late = pace.silent_seconds > 2 / pace.per_second
        return pace.silent_seconds > seconds or (is_ignored and is_late)

    def _as_others_finish(self, tenant: PartitionStats, pace: _Pace, seconds: float) -> float:
        """Reduce an estimate of ``seconds``, as the tenant gains workers when others finish."""
        workers = max(self._depth.leased, sum(busy for busy, _ in self._backlogs.values()))
        saved = sum(
            busy * max(0.0, seconds - left)
            for key, (busy, left) in self._backlogs.items()
            if key != tenant.partition_key
        )
        if not saved:
            return seconds
        at_full_speed = seconds * pace.workers / min(workers, tenant.limit or workers)
        return min(seconds, max(seconds - saved / workers, at_full_speed))

    @cached_property
    def _backlogs(self) -> dict[str, tuple[float, float]]:
        """Map the tenants with large, lasting backlogs to their workers and remaining seconds."""
        backlogs = {}
        for key, tenant in islice(self._tenants.items(), MAX_COMPARED):
            # Jobs that hardly wait are a steady flow, which won't end when they have run.
            is_lasting = self._now - self._waiting_since(tenant) >= 2 * SLOT
            if is_lasting and not tenant.paused and (pace := self._pace(tenant)):
                jobs = tenant.ready + tenant.leased + self._held[key].jobs
                backlogs[key] = pace.workers, jobs / pace.per_second
        return backlogs

    def _waiting_since(self, tenant: PartitionStats) -> datetime:
        held = self._held[tenant.partition_key]
        times = tenant.oldest_ready_at, None if held.is_stalled else held.since
        return min(filter(None, times), default=self._now)

    def _pace(self, tenant: PartitionStats) -> _Pace | None:
        """Measure a tenant's pace over the last 30 seconds, or longer if few jobs finished."""
        finishes = self._finishes.get(tenant.partition_key) or Finishes()
        current = _slot(self._now.timestamp())  # Some workers have not reported for it yet.
        busy_since = _slot(self._waiting_since(tenant).timestamp())
        jobs, rate, newest, previous = 0, 0.0, 0, 0
        for slot, count in _newest_first(finishes):
            newest = newest or slot
            if slot >= current:
                continue
            is_old = slot < current - _MIN_SLOTS
            # Before its oldest job was ready, a gap means that the tenant was idle.
            was_idle = slot < busy_since and (is_old or slot + 1 < previous)
            if was_idle or (is_old and rate and jobs >= _ENOUGH_JOBS):
                break
            if jobs:  # The oldest slot only marks the start, because it may be partly idle.
                rate = jobs / ((current - slot - 1) * _SLOT_SECONDS)
            jobs, previous = jobs + count, slot
        silent_seconds = max(0, current - newest - 1) * _SLOT_SECONDS
        return _Pace(rate, rate * finishes.seconds_per_job, silent_seconds) if rate else None


def _newest_first(finishes: Finishes) -> Iterator[tuple[int, int]]:
    """Yield (Unix time // 10 seconds, number of finished jobs) for intervals that have any."""
    for start, text in sorted(finishes.samples, reverse=True):
        counts = enumerate(text.split(","), _slot(start / 1_000_000))
        yield from reversed([(slot, int(count)) for slot, count in counts if count])


def _slot(timestamp: float) -> int:
    return int(timestamp // _SLOT_SECONDS)
