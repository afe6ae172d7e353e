"""The fetcher's records of a worker's queues, its job threads and their calls to a store."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.logs import Outage
from vtrr_django.worker.queue_shares import QueueShare

MIN_WAKE_GAP, MAX_WAKE_GAP = 0.005, 0.2
"""The time between wake-ups starts at 0, and doubles within this range while they find no jobs."""


@dataclass(slots=True, eq=False)
class PollState:
    """When a worker next polls one queue. The fetcher's lock guards it, and times are monotonic.

    A queue is ``active`` while leasing finds jobs, and is otherwise polled at ``poll_at``. A
    notification sets ``wake_at`` instead, so that a call under way cannot postpone it. Until
    ``closed_until``, a rate or throttle lets no job start. ``version`` counts changes, and
    ``executors`` the threads that are serving the queue.

    Attributes:
        is_in_roll_call: It is closed for a few seconds after a loss, which must not end a burst.
        expects_jobs: The store has reported jobs, and no thread has polled for them yet.
        wants_slot: The last poll by ``BusyPoller`` found a job that could start.
        may_back_off: Polls may become less frequent while it is empty.
        is_down: Its store was unavailable, so only ``BusyPoller`` polls it.
        refusal: It belongs to another site, so a burst ends without it, and then raises this.
        fails_with: The queues that are down if this one is. It is empty if the worker has no other
            store, or if ``BusyPoller`` cannot poll this engine.
        polls_with: The queues that one query can check for work, including this one, or none.
        in_shared_poll: That query is under way, so the timer must not start another.
    """

    tracker: LeaseTracker
    outage: Outage
    active: bool = False
    polling: bool = False
    poll_at: float = 0.0
    empty_polls: int = 0
    empty_at: float = -math.inf
    version: int = 0
    executors: int = 0
    share: QueueShare = field(default_factory=QueueShare)
    empty_epoch: int = -1
    wake_at: float = math.inf
    woken_at: float = 0.0
    wake_gap: float = 0.0
    closed_until: float = 0.0
    is_in_roll_call: bool = False
    expects_jobs: bool = False
    wants_slot: bool = False
    may_back_off: bool = True
    is_down: bool = False
    refusal: Exception | None = None
    fails_with: Sequence[PollState] = ()
    polls_with: Sequence[PollState] = ()
    in_shared_poll: bool = False

    @property
    def is_quiet(self) -> bool:
        """Whether only its timer is a reason to poll it."""
        is_woken = not self.poll_at or self.wake_at < math.inf
        is_behind = self.outage.failures or self.tracker.has_pending
        return self.needs_executor and not (self.active or is_woken or is_behind)

    @property
    def needs_executor(self) -> bool:
        """Whether its next poll is left to a job thread."""
        return not (self.polling or self.is_down)

    @property
    def due_at(self) -> float:
        if self.in_shared_poll and self.is_quiet:
            return math.inf
        return min(self.poll_at, self.wake_at)

    @property
    def rank(self) -> tuple[int, float, float]:
        return self.share.rank(self.executors)

    def wake_after(self, at: float) -> None:
        """Schedule an early poll for ``at``, or later if recent ones found no jobs."""
        self.wake_at = min(self.wake_at, max(at, self.woken_at + self.wake_gap))

    def begin_poll(self, now: float) -> None:
        """Use up a wake-up that is due, because the store is about to be queried."""
        self.closed_until = 0.0  # A lease reports it again, unless the queue was resumed.
        self.is_in_roll_call = False
        if self.wake_at <= now:
            self.wake_at, self.woken_at = math.inf, now
            self.wake_gap = min(MAX_WAKE_GAP, max(MIN_WAKE_GAP, 2 * self.wake_gap))


@dataclass(slots=True, eq=False)
class ExecutorState:
    """Which queue a job thread serves, since when, and how many jobs it wants from each queue."""

    queue: PollState | None = None
    since: float = 0.0
    busy: bool = False
    ran_jobs: bool = False
    has_outcomes: bool = False
    prefetch_sizes: dict[LeaseTracker, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Turn:
    """Permission for an executor (a thread that runs jobs) to make one call to a queue.

    Attributes:
        count: The number of jobs to lease. With 0, the call only saves outcomes.
        stale: The executor has been idle, so its connections need a check.
        conclusive: An empty result means that the queue is idle.
        is_poll: This is the only poll of an idle queue.
        version: The queue's change counter at the start. If it changes, no backoff follows.
        epoch: The value at the start of a counter that grows whenever jobs may have been enqueued.
        quiet: The queues to check for work first. This one needs no lease if it has none.
    """

    queue: PollState
    count: int
    stale: bool
    conclusive: bool
    is_poll: bool
    version: int
    epoch: int
    quiet: Sequence[PollState] = ()
