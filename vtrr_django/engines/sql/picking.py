"""Apply the fairness rule to locked partitions, in memory."""

from __future__ import annotations

import bisect
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from vtrr_django.domain.leasing.fairness import (
    Contender,
    after_charge,
    after_lease,
    choose,
    overhead,
    prefetch_kind,
)
from vtrr_django.domain.leasing.request import PREFETCH_BYTES, LeaseRequest, assign_slots
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.sql.candidates import Candidate, ReadyJob
from vtrr_django.engines.sql.queue_time import QueueTime


class Pick(NamedTuple):
    """A job to lease, and the number of the worker's slot that gets it."""

    job: ReadyJob
    slot: int


@dataclass(slots=True)
class _Prefetch:
    """The payload size of one slot's jobs so far, and the ``prefetch_kind()`` they all have."""

    size: int = 0
    kind: object = None

    def admits(self, job: ReadyJob, kind: object) -> bool:
        fits = bool(job.payload) and self.size + len(job.payload) <= PREFETCH_BYTES
        return not self.size or (fits and kind == self.kind)


def _order(candidate: Candidate) -> tuple[float, str]:
    return candidate.virtual_time, candidate.jobs[0].id


@dataclass
class Picker:
    """Chooses the jobs of one lease.

    Attributes:
        time: The queue's virtual time.
        busy_slots: The queue's busy slots before this lease, if it has a ``RESERVE``.
        fetch_more: Reads up to this many further jobs of a partition.
        fetch_payload: Reads a payload that was too large to read with its job.
        fetch_next_tag: Reads the other waiting partitions' lowest virtual time above a value.
        reachable_time: Limits a new queue time to that of the partitions that the lease skipped.
        picks: The chosen jobs.
        waiting: The candidates that could still start a job, lowest virtual time first.
        kept_reserve: Whether ``RESERVE`` keeps a slot free although jobs are waiting.
    """

    config: QueueConfig
    request: LeaseRequest
    time: QueueTime
    busy_slots: int
    fetch_more: Callable[[Candidate, int], None]
    fetch_payload: Callable[[ReadyJob], str]
    fetch_next_tag: Callable[[float], float]
    reachable_time: Callable[[float], float]
    picks: list[Pick] = field(default_factory=list)
    waiting: list[Candidate] = field(default_factory=list)
    kept_reserve: bool = False
    _partitions_in: defaultdict[int, set[int]] = field(default_factory=lambda: defaultdict(set))

    def pick(self, candidates: Sequence[Candidate], n: int) -> None:
        """Take up to ``n`` jobs from the candidates, and advance their virtual times."""
        waiting = [one for one in candidates if one.jobs and one.capacity > 0]
        self.waiting = waiting = sorted(waiting, key=_order)
        crowded = len(waiting) > n
        prefetches: defaultdict[int, _Prefetch] = defaultdict(_Prefetch)
        for slot in assign_slots(self.request.prefetches, n):
            if not waiting or (index := self._choose(slot)) is None:
                break
            candidate, prefetch = waiting[index], prefetches[slot]
            job, kind = candidate.jobs[0], None
            if self.config.cost == "runtime":
                kind = prefetch_kind(
                    job.partition_key, quick=bool(candidate.quick), crowded=crowded
                )
            if not prefetch.admits(job, kind):
                break
            if not job.payload:
                job = job._replace(payload=self.fetch_payload(job))
            prefetch.size, prefetch.kind = prefetch.size + len(job.payload), kind
            self.picks.append(Pick(job, slot))
            self._take(index, job)
            if not candidate.jobs and candidate.has_more:
                self.fetch_more(candidate, n - len(self.picks) + 1)
            if candidate.jobs and candidate.taken < candidate.capacity:
                bisect.insort(waiting, candidate, key=_order)
            if self.config.counts_slots and candidate.id not in self._partitions_in[slot]:
                self._partitions_in[slot].add(candidate.id)
                candidate.held_slots += 1
                candidate.outdated = True

    def _choose(self, slot: int) -> int | None:
        first, in_slot = self.waiting[0], self._partitions_in[slot]
        if not self.config.counts_slots or first.held_slots == (first.id in in_slot):
            return 0
        unreserved = self.request.unreserved(self.config)
        reserved = unreserved is not None and self.busy_slots + slot >= unreserved
        if not (reserved or self.config.cost == "runtime"):
            return 0

        def contender(one: Candidate) -> Contender:
            """Don't count the slot being filled, so all its jobs are chosen like its first."""
            count = one.held_slots - (one.id in in_slot)
            return Contender(count, one.effective_share, bool(one.quick))

        index = choose(map(contender, self.waiting), reserved=reserved)
        self.kept_reserve = index is None
        return index

    def _take(self, index: int, job: ReadyJob) -> None:
        first = self.waiting[0].virtual_time
        candidate = self.waiting.pop(index)
        candidate.jobs.popleft()
        candidate.taken += 1
        tag, share = candidate.virtual_time, candidate.effective_share
        if self.config.cost == "runtime":
            self.time.advance(candidate, first)
            cost = overhead(len(job.payload))
            candidate.virtual_time = after_charge(tag, cost, 0.0, share, self.time.current)
            self.time.serve(candidate, tag, lambda: self._tag_after(candidate.virtual_time))
            return
        if tag > self.time.current:
            self.time.advance(candidate, self.reachable_time(tag))
        candidate.virtual_time = after_lease(tag, job.weight, share, self.time.current)
        self.time.serve(candidate, tag, lambda: candidate.virtual_time)
        if index:  # Skipped partitions don't save up turns, just like those at their limit.
            for other in self.waiting[:index]:
                other.virtual_time, other.outdated = tag, True
            self.waiting.sort(key=_order)

    def _tag_after(self, tag: float) -> float:
        """Return the next virtual time of a waiting partition, or ``tag`` if none is higher."""
        tags = [self.fetch_next_tag(tag), *(one.virtual_time for one in self.waiting)]
        return min((one for one in tags if tag < one < math.inf), default=tag)
