"""Identify *suspects*: jobs that may have crashed a worker, and so must run alone."""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.settings.config import QueueConfig

ALONE = "waiting to run alone"
"""The reason recorded when a suspect is postponed."""

MAX_JOBS = 1000
QUARANTINE_SECONDS = 600.0
CLEAN_RUNS = 3
"""A quarantine ends after this many jobs in a row have run without a crash."""

DRAIN_SECONDS = 45.0
"""How long a suspect that needs the whole worker waits for other processes' jobs to end."""

LONG_JOB_SECONDS = 300.0
"""A job that has run this long may never end, so it no longer makes other jobs wait."""

SPACING, MAX_DELAY = 0.5, 30.0
"""A group's postponed jobs are spread out, so that a large backlog isn't leased in a busy loop."""


def is_suspect(job: LeasedJob, config: QueueConfig) -> bool:
    """Return whether a job may have crashed workers, and must run alone in a process.

    One expired lease may be due to a lost host, unless the next one would fail the job.
    """
    return job.timeouts > 1 or (job.timeouts == 1 and config.max_timeouts == 2)


def is_last_attempt(job: LeasedJob, config: QueueConfig) -> bool:
    """Return whether one more expired lease would fail a job."""
    return config.max_timeouts is not None and job.timeouts + 1 >= config.max_timeouts


def group_of(job: LeasedJob) -> int:
    """Return the job's *group*, which is a hash of its queue, tenant and task."""
    return zlib.crc32(f"{job.queue}\0{job.partition_key}\0{job.task_name}".encode())


@dataclass
class _Group:
    crashed: set[str] = field(default_factory=set)
    crashed_at: float = -math.inf
    clean_runs: int = 0
    postponed_until: float = 0.0


class Suspects:
    """The parent process's record of jobs that may have crashed a worker process.

    A job's first crash also interrupts other jobs. So once two jobs of a group (the same queue,
    tenant and task) have crashed, the group is quarantined: all of its jobs run alone.
    """

    def __init__(self) -> None:
        self._jobs: dict[str, int] = {}
        self._groups: dict[int, _Group] = {}

    def names(self, now: float) -> frozenset[str | int]:
        """Return the job ids, and the hashes of (queue, tenant, task), that must run alone."""
        self._groups = {
            key: group
            for key, group in self._groups.items()
            if now < max(group.crashed_at + QUARANTINE_SECONDS, group.postponed_until)
        }
        quarantined = [key for key, group in self._groups.items() if len(group.crashed) > 1]
        return frozenset([*self._jobs, *quarantined])

    def crashed(self, jobs: Sequence[tuple[str, int]], now: float) -> None:
        """Record that one of ``jobs``, given as (id, ``group_of()`` hash), crashed its process."""
        self._jobs = dict([*self._jobs.items(), *jobs][-MAX_JOBS:])
        if len(jobs) == 1:
            [(job_id, key)] = jobs
            group = self._groups.setdefault(key, _Group())
            # The group's other suspects now seem guilty too.
            others = group.crashed | {one for one in self._jobs if self._jobs[one] == key}
            group.crashed = {job_id, *sorted(others)[:2]}
            group.crashed_at, group.clean_runs = now, 0

    def survived(self, job_id: str, key: int) -> None:
        self._jobs.pop(job_id, None)
        if group := self._groups.get(key):
            group.crashed.discard(job_id)
            group.clean_runs += 1
            if group.clean_runs >= CLEAN_RUNS:
                group.crashed.clear()

    def postpone(self, key: int, now: float) -> float:
        """Return the seconds to delay a job that can't run alone yet. ``key`` is its group hash."""
        group = self._groups.setdefault(key, _Group())
        group.postponed_until = min(max(now, group.postponed_until) + SPACING, now + MAX_DELAY)
        return group.postponed_until - now
