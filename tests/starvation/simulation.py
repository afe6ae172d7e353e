"""A worker whose slots are stepped by a clock. Its fetcher, trackers and engines are real."""

import heapq
import itertools
from dataclasses import replace
from functools import partial

from tests.clock import Clock
from tests.worker.fakes import tune
from vtrr_django.execution.leases import LeaseTracker, RunnerSetup
from vtrr_django.worker import NoHooks, Worker
from vtrr_django.worker.fetcher import ExecutorState, Fetcher


class _Idle(Exception):
    """A slot's thread would wait."""


def _refuse_to_wait(timeout=None):
    raise _Idle


class SimulatedWorker:
    """Calls ``load.start(job)`` for a job's seconds, and then ``load.end()`` for its outcome."""

    def __init__(self, monkeypatch, queues, slots, load):
        self.clock, self._load = Clock(), load
        tune(monkeypatch, poll_clock=self.clock)
        defaults = Worker(queues)
        self.fetcher = Fetcher(
            poll_interval=defaults.poll_interval,
            backoff_interval=defaults.backoff_interval,
            max_empty=defaults.max_empty,
            burst=False,
            max_jobs=None,
        )
        for index, queue in enumerate(queues):
            setup = RunnerSetup(on_wait=partial(self.fetcher.on_wait, index))
            self.fetcher.add(LeaseTracker(queue.source, "w", NoHooks(), setup))
        monkeypatch.setattr(self.fetcher._changed, "wait", _refuse_to_wait)
        self._idle = [ExecutorState() for _ in range(slots)]
        self._ends, self._numbers = [], itertools.count()

    def step(self):
        """Fill the idle slots, and move the clock to the end of the next job."""
        idle, self._idle = self._idle, []
        for slot in idle:
            self._fill(slot, [])
        self.clock.now, _, end = heapq.heappop(self._ends)
        end()

    def _fill(self, slot, finished):
        leases = []
        while not leases:
            slot.has_outcomes = bool(finished)
            try:
                turn = self.fetcher.next_turn(slot)
            except _Idle:
                self._idle.append(slot)
                return
            leases = turn.queue.tracker.finish_and_lease(finished, turn.count)
            self.fetcher.succeeded(turn, len(leases))
            finished = []
        [lease] = leases
        assert lease.tracker.source.start(lease.job, task_has_lock=False) == lease.job
        seconds = self._load.start(lease.job)
        end = partial(self._end, slot, lease, seconds)
        heapq.heappush(self._ends, (self.clock.now + seconds, next(self._numbers), end))

    def _end(self, slot, lease, seconds):
        lease.outcome = replace(self._load.end(lease.job, seconds), job=lease.job)
        self._fill(slot, [lease])
