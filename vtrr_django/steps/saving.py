"""Save the state of one queue's resumable jobs, and poll for reasons to yield."""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final, Protocol

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.leasing.steps_turns import Standing, Standings
from vtrr_django.exceptions import DataRejected
from vtrr_django.steps.records import Saved
from vtrr_django.steps.run import Steps

MIN_INTERVAL: Final = 0.05
MAX_INTERVAL: Final = 0.5


class StepStore(Protocol):
    """Saves and loads resumable jobs' state, and reads which tenants are paused or waiting."""

    def load(self, job: LeasedJob) -> dict[str, Saved]: ...
    def load_one(self, job: LeasedJob, name: str) -> Saved | None: ...
    def save(self, changes: Sequence[tuple[LeasedJob, Mapping[str, Saved]]]) -> set[str]: ...
    def record_progress(self, job: LeasedJob) -> None: ...
    def standings(self, keys: Collection[str]) -> Standings: ...
    def take_turn(self, job: LeasedJob, runtime: float) -> bool | None: ...
    def refund_weight(self, job: LeasedJob) -> None: ...
    def next_tenant(self) -> Standing | None: ...
    def claim(self, rival: Standing) -> bool: ...
    def outside_scope(self) -> AbstractContextManager[object]: ...


@dataclass(eq=False)
class ResumableRun:
    """A running resumable job, whether it has saved any steps, and whether it lost its lease."""

    job: LeasedJob
    steps: Steps
    has_saved: bool = False
    is_lost: bool = False


class Slices:
    """Saves the state of one queue's running resumable jobs, and polls for reasons to yield.

    ``running`` has the jobs by lease token. ``latest`` and ``previous`` are the paused and waiting
    tenants of the last two polls. Only the monitor's thread calls :meth:`tick`, at the
    ``time.monotonic()`` in ``due``. Pausing a tenant sets that to 0, to poll at once.
    """

    def __init__(self, store: StepStore, time_slice: float | None) -> None:
        self.store = store
        self.running: dict[str, ResumableRun] = {}
        self.latest = self.previous = Standings()
        half = MAX_INTERVAL if time_slice is None else time_slice / 2
        self.interval = min(max(half, MIN_INTERVAL), MAX_INTERVAL)
        self.due = math.inf

    def add(self, run: ResumableRun) -> ResumableRun:
        """Start tracking a running resumable job. Return ``run``, or its lease's existing one."""
        self.latest = self.latest._replace(paused={*self.latest.paused} - {run.job.partition_key})
        if self.due and not self.running:
            self.due = time.monotonic() + self.interval  # A short job causes no query.
        return self.running.setdefault(run.job.token, run)

    def tick(self) -> None:
        self.due = time.monotonic() + self.interval
        if runs := list(self.running.values()):
            self.save(runs)
            standings = self.store.standings({run.job.partition_key for run in runs})
            self.previous, self.latest = self.latest, standings

    def save(self, runs: Sequence[ResumableRun]) -> None:
        """Save the changed state of ``runs``, and note which have lost their lease."""
        changes = {run: new for run in runs if (new := run.steps.state.take_changes())}
        try:
            held = self.store.save([(run.job, new) for run, new in changes.items()])
            for run in changes:
                run.is_lost = run.job.token not in held
                if not (run.is_lost or run.has_saved):
                    self.store.record_progress(run.job)
                    run.has_saved = True
        except BaseException as error:
            # Rejected data would also keep other jobs' cursors from being saved.
            if len(changes) > 1 or not isinstance(error, DataRejected):
                for run, new in changes.items():
                    run.steps.state.restore_changes(new)
            raise
