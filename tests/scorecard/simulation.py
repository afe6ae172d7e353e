"""Run jobs on a real engine with an injected clock, so that every run is the same.

This only calls released methods, because the benchmark also runs it on earlier versions.
"""

from __future__ import annotations

import heapq
import itertools
import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from vtrr_django.domain.job import LeasedJob, NewJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.engines.base import Engine

RENEWAL_SECONDS = 20
_LEASE_SECONDS = 3600  # Leases expire by the real clock.
_PAYLOAD = '{"args": [], "kwargs": {}}'


class Progress(NamedTuple):
    """The time that has passed, and how many jobs of all tenants and of heavy ones have started."""

    seconds: float
    jobs: float
    heavy_jobs: float


@dataclass
class Job:
    tenant: str
    seconds: float
    arrival: Progress
    start: Progress | None = None
    on_start: Callable[[], object] = lambda: None
    on_end: Callable[[], object] = lambda: None


class Simulation:
    """One queue and its workers' slots. The keys of heavy tenants begin with "heavy"."""

    def __init__(self, engine: Engine, seed: int = 1) -> None:
        self.engine, self.dice = engine, random.Random(seed)
        self.jobs: list[Job] = []
        self.now = Progress(0, 0, 0)
        self._events: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = itertools.count()
        self._running = 0

    def at(self, time: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._events, (time, next(self._numbers), action))

    def enqueue(self, tenant: str, lengths: Sequence[float]) -> list[Job]:
        first = len(self.jobs)
        self.jobs += [Job(tenant, seconds, self.now) for seconds in lengths]
        new = [
            NewJob(id=f"{index:09}", task_name="work", payload=_PAYLOAD, partition_key=tenant)
            for index in range(first, len(self.jobs))
        ]
        self.engine.enqueue(new, {})
        return self.jobs[first:]

    def add_user(self, lengths: Sequence[float]) -> list[Job]:
        return self.enqueue(f"user {len(self.jobs)}", lengths)

    def add_users(self, per_second: float, seconds: float, begin: float, end: float) -> None:
        """Let new tenants arrive at random times, each with one job of about ``seconds``."""
        time = begin
        while (time := time + self.dice.expovariate(per_second)) < end:
            self.at(time, lambda: self.add_user([self._about(seconds)]))

    def add_backlogs(self, prefix: str, count: int, seconds: float, share: float = 1) -> None:
        """Add tenants that never run out of jobs."""

        def refill(tenant: str) -> None:
            [job] = self.enqueue(tenant, [self._about(seconds)])
            job.on_start = partial(refill, tenant)

        for number in range(count):
            tenant = f"{prefix} {number}"
            self.engine.set_partition(tenant, share=share)
            refill(tenant)
            refill(tenant)

    def run(self, slots: int, end: float = math.inf, until_start_of: Job | None = None) -> None:
        self.at(self.now.seconds, lambda: None)
        while self._events and self._events[0][0] <= end:
            time, _, action = heapq.heappop(self._events)
            self.now = self.now._replace(seconds=time)
            action()
            while self._running < slots and self.now.jobs < len(self.jobs):
                self._start_next()
            if until_start_of and until_start_of.start:
                break

    def wait_of(self, job: Job) -> Progress:
        """Return what happened between a job's arrival and its start, or else until now."""
        pairs = zip(job.arrival, job.start or self.now, strict=True)
        return Progress(*(after - before for before, after in pairs))

    def waits(self, prefix: str) -> list[Progress]:
        return [self.wait_of(job) for job in self.jobs if job.tenant.startswith(prefix)]

    def seconds_used(self, prefix: str) -> float:
        return sum(
            min(job.seconds, self.now.seconds - job.start.seconds)
            for job in self.jobs
            if job.start and job.tenant.startswith(prefix)
        )

    def _about(self, seconds: float) -> float:
        return seconds * self.dice.uniform(0.5, 1.5)

    def _start_next(self) -> None:
        [lease] = self.engine.exchange(LeaseRequest((), 1, "simulated", _LEASE_SECONDS)).jobs
        job = self.jobs[int(lease.id)]
        job.start = time, jobs, heavy_jobs = self.now
        self.now = Progress(time, jobs + 1, heavy_jobs + job.tenant.startswith("heavy"))
        self._running += 1
        for runtime in range(RENEWAL_SECONDS, math.ceil(job.seconds), RENEWAL_SECONDS):
            self.at(time + runtime, partial(self._renew, lease, runtime))
        self.at(time + job.seconds, partial(self._finish, lease, job))
        job.on_start()

    def _renew(self, lease: LeasedJob, runtime: float) -> None:
        renewal = Renewal(job_id=lease.id, token=lease.token, runtime=runtime)
        assert self.engine.renew([renewal], lease_seconds=_LEASE_SECONDS) == [True]

    def _finish(self, lease: LeasedJob, job: Job) -> None:
        ack = Outcome(kind=OutcomeKind.ACK, job_id=lease.id, token=lease.token, runtime=job.seconds)
        assert self.engine.finish([ack]) == [True]
        self._running -= 1
        job.on_end()
