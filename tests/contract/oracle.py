"""An in-memory reference implementation of a queue, which the engines are compared with."""

from __future__ import annotations

import heapq
import math
import sys
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field

from vtrr_django.domain.job.states import State
from vtrr_django.domain.leasing.fairness import (
    FIRST_TAG,
    FRONT_SIZE,
    QUICK_SECONDS,
    after_charge,
    after_lease,
    after_release,
    after_run,
    overhead,
)
from vtrr_django.domain.leasing.rounds import after_joining, round_start, without_nudge

TRANSITIONS: dict[State, frozenset[State]] = {
    State.SCHEDULED: frozenset({State.READY, State.CANCELLED}),
    State.READY: frozenset({State.LEASED, State.CANCELLED}),
    State.LEASED: frozenset({State.COMPLETED, State.FAILED, State.SCHEDULED, State.READY}),
    State.FAILED: frozenset({State.READY}),
    State.COMPLETED: frozenset(),
    State.CANCELLED: frozenset(),
}
"""The states that a job may move to from each state."""


@dataclass(slots=True)
class _Job:
    id: str
    partition: str
    weight: int
    priority: int
    position: int
    charged: float = 0.0
    contested: bool = False
    slot: object = None

    @property
    def order(self) -> tuple[int, int]:
        return (-self.priority, self.position)


@dataclass(slots=True, eq=False)
class _Partition:
    ready: list[tuple[tuple[int, int], str]] = field(default_factory=list)
    leased: set[str] = field(default_factory=set)
    virtual_time: float = 0.0
    leased_tag: float = 0.0
    share: float = 1.0
    limit: int | None = None
    paused: bool = False
    candidate: bool = False
    quick: bool = False
    rate: tuple[float, int] | None = None
    starts: list[float] = field(default_factory=list)
    throttled_until: float = 0.0


class FairQueue:
    """The oracle: one queue's whole behaviour in memory, one operation after another.

    Tests drive every engine and this class with the same operations and demand the same
    job each time. It knows no clock: what a lease, a delay or a runtime amounts to is told.
    Only rates and throttles use ``now``. A rate is the seconds per job and the burst.
    """

    def __init__(
        self,
        *,
        default_limit: int | None = None,
        measured: bool = False,
        default_rate: tuple[float, int] | None = None,
        max_concurrency: int = 8,
        reserve: int = 0,
        limit: int | None = None,
    ) -> None:
        self.limit = limit or sys.maxsize
        self.max_concurrency, self.reserve = max_concurrency, reserve
        self.default_rate = default_rate
        self.now = self.throttled_until = 0.0
        self.default_limit = default_limit
        self.measured = measured
        self.paused = False
        self.virtual_time = FIRST_TAG
        self._partitions: dict[str, _Partition] = {}
        self._jobs: dict[str, _Job] = {}
        self._scheduled: set[str] = set()
        self._positions = 0

    # -- jobs ----------------------------------------------------------------------

    def enqueue(
        self,
        job_id: str,
        partition: str = "",
        *,
        weight: int = 1,
        priority: int = 0,
        scheduled: bool = False,
    ) -> None:
        """Add a job at the end of its partition's line, or outside it until :meth:`promote`."""
        job = _Job(job_id, partition, weight, priority, 0)
        self._jobs[job_id] = job
        if scheduled:
            self._scheduled.add(job_id)
        else:
            self._join(job)

    def lease(self) -> str | None:
        """Lease the next job and return its id; None when nothing may run."""
        return next(iter(self.lease_prefetches([1])), None)

    def lease_prefetches(self, sizes: Sequence[int], capacity: int = 0) -> list[str]:
        """Lease a batch for each free slot, a job at a time. ``capacity`` counts all slots."""
        if self.paused or self.now < self.throttled_until:
            return []
        for key in self._partitions:
            self._update(key)
        busy = len({self._jobs[job_id].slot for job_id in self.leased()})
        free = min(capacity, self.limit) - busy if capacity and self.reserve else math.inf
        slots = [(object(), free - number <= self.reserve) for number in range(len(sizes))]
        turns = sorted((turn, n) for n, size in enumerate(sizes) for turn in range(size))
        turns = turns[: self.limit - len(self.leased())]
        crowded = sum(part.candidate for part in self._partitions.values()) > len(turns)
        jobs = []
        for _, number in turns:
            if (job := self._lease(*slots[number], crowded)) is None:
                break
            jobs.append(job)
        for job in jobs:
            job.contested = self._others_wait(job)
        return [job.id for job in jobs]

    def renew(self, job_id: str, runtime: float) -> None:
        """Charge for the time so far, unless the job is using a slot that no one else wants."""
        job = self._jobs[job_id]
        if self.measured and runtime > job.charged:
            job.contested &= self._others_wait(job)
            if job.contested:
                self._charge(job, runtime)
            else:
                job.charged = 0.0

    def finish(self, job_id: str, runtime: float = 0.0) -> None:
        """End a lease for good: completed or failed."""
        job = self._end_lease(job_id, runtime)
        del self._jobs[job_id]
        self._settled(job.partition)

    def put_off(self, job_id: str, runtime: float = 0.0, *, delayed: bool = True) -> None:
        """End a lease with the job retried or snoozed: scheduled, or ready if there is no delay."""
        job = self._end_lease(job_id, runtime)
        if delayed:
            self._scheduled.add(job_id)
        else:
            self._join(job)
        self._settled(job.partition)

    def release(self, job_id: str, runtime: float = 0.0) -> None:
        """End a lease with the job back at its old place in the line."""
        job = self._end_lease(job_id, runtime)
        part = self._partitions[job.partition]
        heapq.heappush(part.ready, (job.order, job_id))
        self._settled(job.partition)
        if not runtime and not self.measured:
            part.virtual_time = after_release(part.virtual_time, job.weight, part.share)

    def reclaim(self, job_ids: Iterable[str], stopping: Container[str] = ()) -> None:
        """Return jobs to the end of their backlogs. Those of stopping workers keep their place."""
        for job_id in job_ids:
            job = self._jobs[job_id]
            self._partitions[job.partition].leased.discard(job_id)
            if job_id in stopping:
                heapq.heappush(self._partitions[job.partition].ready, (job.order, job_id))
                self._settled(job.partition)
            else:
                self._join(job)

    def bury(self, job_id: str) -> None:
        """End a lease that ran out once too often: no cost is settled, the job is gone."""
        job = self._jobs.pop(job_id)
        self._partitions[job.partition].leased.discard(job_id)
        self._settled(job.partition)

    def promote(self, job_ids: Iterable[str]) -> None:
        """Let scheduled jobs that are due join the end of their lines, in the order given."""
        for job_id in job_ids:
            self._scheduled.discard(job_id)
            self._join(self._jobs[job_id])

    def cancel(self, job_id: str) -> bool:
        """Remove a ready or scheduled job; False when it is neither."""
        job = self._jobs.get(job_id)
        if job is None or job_id in self._partition(job.partition).leased:
            return False
        if job_id in self._scheduled:
            self._scheduled.discard(job_id)
        else:
            part = self._partitions[job.partition]
            part.ready.remove((job.order, job_id))
            heapq.heapify(part.ready)
        del self._jobs[job_id]
        self._settled(job.partition)
        return True

    # -- steering ------------------------------------------------------------------

    def set_share(self, partition: str, share: float) -> None:
        """Change a partition's share; it counts from the partition's next lease on."""
        self._partition(partition).share = share

    def set_limit(self, partition: str, limit: int | None) -> None:
        """Change a partition's in-flight limit (None: the queue's default)."""
        self._partition(partition).limit = limit
        self._update(partition)

    def set_rate(self, partition: str, rate: tuple[float, int] | None) -> None:
        """Change a partition's rate (None: the queue's default)."""
        self._partition(partition).rate = rate
        self._update(partition)

    def throttle(self, partition: str | None, seconds: float) -> None:
        """Lease nothing from a partition, or from the queue, for a while."""
        target = self if partition is None else self._partition(partition)
        target.throttled_until = max(target.throttled_until, self.now + seconds)
        if partition is not None:
            self._update(partition)

    def pause_partition(self, partition: str, paused: bool) -> None:
        """Pause or resume one partition."""
        self._partition(partition).paused = paused
        if not paused:
            self._partition(partition).throttled_until = 0.0
        self._update(partition)

    # -- looking -------------------------------------------------------------------

    def leased(self, partition: str | None = None) -> set[str]:
        """Return the ids of leased jobs, of one partition or of all."""
        parts = self._partitions.values() if partition is None else [self._partition(partition)]
        return {job_id for part in parts for job_id in part.leased}

    def ready(self, partition: str | None = None) -> set[str]:
        """Return the ids of ready jobs, of one partition or of all."""
        parts = self._partitions.values() if partition is None else [self._partition(partition)]
        return {job_id for part in parts for _, job_id in part.ready}

    def line(self, partition: str) -> list[str]:
        """Return the ids of a partition's ready jobs in the order in which they will run."""
        return [job_id for _, job_id in sorted(self._partition(partition).ready)]

    def scheduled(self) -> set[str]:
        """Return the ids of scheduled jobs."""
        return set(self._scheduled)

    # -- the rule ------------------------------------------------------------------

    def _partition(self, key: str) -> _Partition:
        return self._partitions.setdefault(key, _Partition())

    def _join(self, job: _Job) -> None:
        self._positions += 1
        job.position = self._positions
        heapq.heappush(self._partition(job.partition).ready, (job.order, job.id))
        self._update(job.partition)

    def _update(self, key: str) -> None:
        part = self._partition(key)
        limit = self.default_limit if part.limit is None else part.limit
        if self.reserve:
            limit = min(limit or self.max_concurrency, self.max_concurrency - self.reserve)
        below = limit is None or len(part.leased) < limit
        candidate = bool(part.ready) and not part.paused and below and self._is_allowed(part)
        if candidate and not part.candidate:
            part.virtual_time = max(part.virtual_time, self.virtual_time)
        part.candidate = candidate

    def _is_allowed(self, part: _Partition) -> bool:
        """Apply the guarantee, not a token bucket: T seconds have burst + rate * T starts."""
        if self.now < part.throttled_until:
            return False
        if (rate := part.rate or self.default_rate) is None:
            return True
        interval, burst = rate
        return all(
            count <= burst + (self.now - start) / interval
            for count, start in enumerate(reversed(part.starts), 2)
        )

    def _lease(self, slot: object, reserved: bool, crowded: bool) -> _Job | None:
        waiting = [part for part in self._partitions.values() if part.candidate]
        waiting.sort(key=lambda part: (part.virtual_time, part.ready[0][1]))
        if (part := self._choose(waiting, slot, reserved)) is None:
            return None
        jobs = [self._jobs[one] for one in self.leased()]
        others = {self._partitions[job.partition] for job in jobs if job.slot is slot} - {part}
        if self.measured and any(
            other.quick != part.quick or not (part.quick or crowded) for other in others
        ):
            return None  # Jobs that may be long only share a batch with each other, in a crowd.
        job = self._jobs[heapq.heappop(part.ready)[1]]
        job.slot, job.charged = slot, 0.0
        part.leased.add(job.id)
        if part.rate or self.default_rate:
            part.starts.append(self.now)
        tag = part.virtual_time
        if self.measured:
            self._advance(part, waiting[0].virtual_time)
            part.virtual_time = after_charge(tag, overhead(0), 0.0, part.share, self.virtual_time)
        else:
            self._advance(part, tag)
            for passed_over in waiting[: waiting.index(part)]:
                passed_over.virtual_time = tag
            part.virtual_time = after_lease(tag, job.weight, part.share, self.virtual_time)
        part.virtual_time = without_nudge(part.virtual_time, tag)
        self._update(job.partition)
        if tag == self.virtual_time and part.leased_tag < round_start(tag):
            self._join_round(part)
        return job

    def _advance(self, part: _Partition, to: float) -> None:
        if to > self.virtual_time:
            self.virtual_time = part.leased_tag = to

    def _join_round(self, part: _Partition) -> None:
        part.leased_tag = current = self.virtual_time
        parts = self._partitions.values()
        members = sum(one.leased_tag >= round_start(current) for one in parts)
        tags = [one.virtual_time for one in parts if one.candidate and self.measured]
        end = min((tag for tag in tags if tag > part.virtual_time), default=part.virtual_time)
        self._advance(part, after_joining(current, members, lambda: end))

    def _choose(self, waiting: list[_Partition], slot: object, reserved: bool) -> _Partition | None:
        """Return the first partition that may have a slot."""
        held = [len({self._jobs[one].slot for one in part.leased} - {slot}) for part in waiting]
        everyone = list(zip(waiting, held, strict=True))
        by_load = sorted(everyone, key=lambda one: one[1] / one[0].share or math.inf)
        rivals = [
            one
            for one in everyone[: held.index(0) + 1 if 0 in held else None]
            if one in everyone[:FRONT_SIZE] or one is by_load[0] or not one[1]
        ]
        for part, own in rivals:
            has_more = any(
                (its + 1) / rival.share <= (own - bool(part.quick and its)) / part.share
                for rival, its in rivals
            )
            if not ((reserved and own) or (self.measured and has_more)):
                return part
        return None

    def _others_wait(self, job: _Job) -> bool:
        return any(part.candidate for key, part in self._partitions.items() if key != job.partition)

    def _charge(self, job: _Job, runtime: float) -> None:
        part = self._partitions[job.partition]
        part.virtual_time, current = after_run(
            part.virtual_time, runtime - job.charged, runtime, part.share, self.virtual_time
        )
        self._advance(part, current)
        job.charged = runtime
        if runtime:
            part.quick = runtime < QUICK_SECONDS

    def _end_lease(self, job_id: str, runtime: float) -> _Job:
        job = self._jobs[job_id]
        part = self._partitions[job.partition]
        part.leased.remove(job_id)
        if self.measured and not self._others_wait(job):
            self._charge(job, runtime)
            self._advance(part, part.virtual_time)  # Nothing is owed for capacity that was idle.
        elif self.measured and job.contested:
            self._charge(job, runtime)
        return job

    def _settled(self, key: str) -> None:
        """Update one partition, then end the busy period if nothing waits and nothing runs."""
        self._update(key)
        if not any(part.ready or part.leased for part in self._partitions.values()):
            self.virtual_time = FIRST_TAG
            for part in self._partitions.values():
                part.virtual_time = part.leased_tag = 0.0
