"""Decide which queue each executor leases from, when, and how many jobs it takes.

A queue is active while leasing finds jobs, and any executor may then lease from it. After an empty
result it is idle, and only one executor polls it. An executor that saves outcomes always leases in
the same call. When all queues are idle, one executor waits on a timer for the next poll and the
others sleep, so adding executors doesn't add polls. If several queues are active or due for a poll,
``worker/queue_shares.py`` decides between them. A poll that only the timer has made due
first checks all idle queues of its store in one query, so adding queues doesn't add polls either.

If the store reports new jobs, or a rate limit lets the next job start, a *wake-up* makes the next
poll due immediately. Every idle worker wakes up, so a worker that keeps finding nothing responds to
fewer wake-ups.

A burst ends after two rounds in which every queue was empty. A call sends its signals after it has
leased, so the second round finds the jobs that receivers enqueued during the first.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager

from vtrr_django.domain.leasing.request import Wait
from vtrr_django.exceptions import QueueTaken, StoreUnavailable
from vtrr_django.execution.database_wait import DatabaseDown
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.worker.poll_state import ExecutorState, PollState, Turn
from vtrr_django.worker.queue_shares import level

TURN_SECONDS = 0.05
"""How long an executor stays on one queue while other queues also have work.

Switching costs an extra call to save the last outcomes. Longer turns delay the other queues.
"""

ALONE_SECONDS = 60.0
"""How long a job that should run alone waits for other jobs. They may never end."""


class Fetcher:
    """Tells each of a worker's job threads when to lease from which queue, and how many jobs."""

    def __init__(
        self,
        *,
        poll_interval: float,
        backoff_interval: float,
        max_empty: int,
        burst: bool,
        max_jobs: int | None,
        needs_listener_to_back_off: bool = False,
    ) -> None:
        self._poll_interval = poll_interval
        self._backoff_interval = backoff_interval
        self._max_empty = max_empty
        self.burst = burst
        self._budget = math.inf if max_jobs is None else max_jobs
        self._may_back_off = not needs_listener_to_back_off
        self.queues: list[PollState] = []
        self._changed = threading.Condition()
        self._timer_at = math.inf
        self._timer: object = None
        self._busy = 0
        self._turns = 0
        self._charged_at = time.monotonic()
        self._epoch = 0
        self._final_epoch = -1
        self._background_calls = 0
        self._alone = False
        self.is_paused: Callable[[], bool] = lambda: False
        self.stopping = False

    def add(self, tracker: LeaseTracker) -> None:
        self.queues.append(PollState(tracker, tracker.outage, may_back_off=self._may_back_off))

    def poll_together(self, trackers: Sequence[LeaseTracker]) -> None:
        """Check these queues of one store with one query while they are idle."""
        queues = [queue for queue in self.queues if queue.tracker in trackers]
        # A single queue only gains if it has a RATE, for which even an empty lease writes.
        if len(queues) > 1 or trackers[0].config.rate:
            for queue in queues:
                queue.polls_with = queues

    def next_turn(self, executor: ExecutorState) -> Turn | None:
        """Wait until a job thread should lease jobs or save outcomes, and return what it may do.

        A thread with unsaved outcomes never waits. Return None when the thread should exit.
        """
        waited = False
        with self._changed:
            self._end_turn(executor)
            while True:
                finished = self._is_finished()
                now = time.monotonic()
                queue = None if finished or self._is_on_hold() else self._choose(executor, now)
                if (
                    executor.has_outcomes
                    and executor.queue is not None
                    and queue is not executor.queue
                ):
                    return self._start_turn(executor, executor.queue, 0, now, stale=waited)
                if finished:
                    self._changed.notify_all()
                    return None
                if queue is not None:
                    was_idle = waited or not (queue.active or queue is executor.queue)
                    if was_idle and queue.tracker.config.counts_slots:
                        # The new jobs may be long, and each tenant in a prefetch counts as running.
                        executor.prefetch_sizes.pop(queue.tracker, None)
                    wanted = executor.prefetch_sizes.get(queue.tracker, 1)
                    return self._start_turn(
                        executor, queue, int(min(wanted, self._budget)), now, stale=waited
                    )
                waited = True
                self._wait(now)

    def succeeded(self, turn: Turn, found: int, *, released: int = 0) -> None:
        """Record that a call to a queue leased ``found`` jobs and released ``released`` others."""
        queue = turn.queue
        with self._changed:
            queue.outage.recovered()
            queue.is_down, queue.refusal = False, None
            if turn.is_poll:
                queue.polling = False
            self._budget += turn.count - found + released
            if found:
                self._on_jobs_found(queue, drained=found < turn.count)
            elif turn.count:
                queue.empty_epoch = max(queue.empty_epoch, turn.epoch)
                queue.empty_at = time.monotonic()
                if turn.conclusive and queue.version == turn.version:
                    self._back_off(queue)
            else:
                # The outcomes may have made a job ready, and this call didn't try to lease it.
                queue.wake_after(queue.closed_until)
                self._update_timer(queue)

    def failed(self, turn: Turn, exc: BaseException) -> None:
        queue = turn.queue
        with self._changed:
            if turn.is_poll:
                queue.polling = False
            self._budget += turn.count
            queue.wake_at = math.inf
            queue.is_down = False  # After any other error, a lease may still work.
            if isinstance(exc, StoreUnavailable) and not isinstance(exc, DatabaseDown):
                for other in queue.fails_with:
                    other.is_down = True
            if self.burst and isinstance(exc, QueueTaken):
                queue.refusal = exc
                self._changed.notify()
            # A late call, or one that only saved outcomes, doesn't lengthen the backoff.
            is_new = turn.conclusive or not queue.outage.failures
            if is_new and queue.version == turn.version:
                self._mark_idle(queue, queue.outage.failed(exc))

    def end_shared_poll(self, turn: Turn) -> None:
        """Restart the timers after the query for ``turn.quiet``, even if that has failed."""
        with self._changed:
            for queue in turn.quiet:
                if queue.is_quiet:
                    self._back_off(queue)
                    queue.share.last_turn = self._turns  # Its next poll must not overtake a job.
            for queue in turn.queue.polls_with:
                queue.in_shared_poll = False
            self._changed.notify()

    def rivals(self, tracker: LeaseTracker) -> list[PollState]:
        """Return the queues that would get a slot if this one gave it up, provided they have a job.

        There are none while a thread is free.
        """
        with self._changed:
            if self._busy < tracker.slots or self.stopping or self._is_on_hold():
                return []
            self._charge()
            own = next(queue for queue in self.queues if queue.tracker is tracker)
            afterwards = own.executors - 1, own.share.lead
            return [one for one in self.queues if (one.executors, one.share.lead) <= afterwards]

    def begin_check(self, queue: PollState) -> Turn | None:
        """Begin a poll that leases nothing, if one is due. Call ``checked()`` or ``failed()``."""
        with self._changed:
            now = time.monotonic()
            if not queue.active and (queue.polling or now < queue.due_at):
                return None
            queue.begin_poll(now)
            return Turn(
                queue=queue,
                count=0,
                stale=False,
                conclusive=True,
                is_poll=False,
                version=queue.version,
                epoch=self._epoch,
            )

    def checked(self, turn: Turn, *, found: bool) -> None:
        """Record whether such a poll found a job that could start."""
        queue = turn.queue
        with self._changed:
            if found:
                self._on_jobs_found(queue, drained=False)
            elif queue.is_down:  # Only a lease ends an outage, and saves the pending outcomes.
                queue.poll_at = 0.0
                self._changed.notify()
            elif queue.version == turn.version:
                self._back_off(queue)
            queue.is_down = False
            queue.wants_slot = found

    def wake(self, tracker: LeaseTracker | None = None, *, released: int = 0) -> None:
        """Poll one queue, or all if None, now. ``released`` jobs stop counting for --max-jobs."""
        with self._changed:
            self._budget += released
            self._epoch += 1
            for queue in self.queues:
                if (tracker is None or queue.tracker is tracker) and not queue.outage.failures:
                    queue.poll_at = 0.0
            self._changed.notify()

    def on_jobs(self, names: Collection[str]) -> None:
        """Poll these queues soon, because their store has reported new jobs."""
        with self._changed:
            self._charge()
            for queue in self.queues:
                if queue.tracker.name not in names:
                    continue
                if queue.tracker.config.notify:  # A listener reports every queue when it connects.
                    queue.may_back_off = True
                if not queue.outage.failures:
                    queue.wake_after(queue.closed_until)
                    queue.expects_jobs = not queue.closed_until
            self._changed.notify(len(names))

    def on_wait(self, index: int, wait: Wait) -> None:
        """Poll the queue at this index again when its rate limit or throttle allows a job."""
        queue, at = self.queues[index], time.monotonic() + wait.seconds
        with self._changed:
            queue.closed_until = at if wait.whole_queue else 0.0
            queue.is_in_roll_call = wait.is_roll_call
            queue.wake_after(at)
            self._update_timer(queue)

    @contextmanager
    def background_call(self) -> Iterator[None]:
        """Keep a burst from ending during a block in which another thread may make jobs ready."""
        with self._changed:
            self._background_calls += 1
        try:
            yield
        finally:
            with self._changed:
                self._background_calls -= 1
                if self.burst:
                    self._changed.notify()

    @contextmanager
    def alone(self, *, released: int) -> Iterator[bool]:
        """Let one job run alone: stop leasing during the block, and first wait for other jobs.

        Yield False if another thread is doing this, or if the worker is stopping. ``released``
        is the number of jobs that the caller has put back, which don't count for ``max_jobs``.
        """
        deadline = time.monotonic() + ALONE_SECONDS
        with self._changed:
            self._budget += released
            first, self._alone = not self._alone, True
            while first and self._busy > 1 and not self.stopping and time.monotonic() < deadline:
                self._changed.wait(0.01)
        try:
            yield first and not self.stopping
        finally:
            if first:
                with self._changed:
                    self._alone = False
                    self._changed.notify_all()

    def stop(self) -> None:
        """Stop leasing. Executors still get turns to save their outcomes."""
        with self._changed:
            self.stopping = True
            self._changed.notify_all()

    # The following methods require the lock.

    def _is_on_hold(self) -> bool:
        return self._budget <= 0 or self._alone or self.is_paused()

    def _charge(self) -> None:
        """Add the threads' time to their queues. Call it before a queue gains or loses a thread."""
        if len(self.queues) == 1:
            return
        now = time.monotonic()
        for queue in self.queues:
            queue.share.lead += queue.executors * (now - self._charged_at)
        self._charged_at = now
        level(
            (queue.share for queue in self.queues),
            busy=(queue.share for queue in self.queues if queue.active or queue.expects_jobs),
        )

    def _on_jobs_found(self, queue: PollState, *, drained: bool) -> None:
        self._charge()  # The queue gets no credit for the time in which it was idle.
        queue.empty_polls, queue.wake_gap = 0, 0.0
        queue.expects_jobs = False
        queue.version += 1
        quiet_until = queue.empty_at + self._poll_interval
        # If the queue is nearly empty, wake no other executor until the next poll. That poll is
        # still needed, because this executor's jobs may take hours.
        was_active = queue.active
        queue.active = not (drained and time.monotonic() < quiet_until)
        if queue.active:
            # Another executor checks for more jobs. With a backlog, their number keeps doubling.
            self._changed.notify(2 if was_active else 1)
        else:
            queue.poll_at = quiet_until
            self._update_timer(queue)

    def _update_timer(self, queue: PollState) -> None:
        if self._timer_at > queue.due_at:
            self._changed.notify()  # An idle executor must set the timer.

    def _end_turn(self, executor: ExecutorState) -> None:
        if executor.busy and executor.queue is not None:
            self._charge()
            executor.busy = False
            executor.queue.executors -= 1
            self._busy -= 1
            if executor.ran_jobs:
                executor.ran_jobs = False
                self._epoch += 1

    def _start_turn(
        self, executor: ExecutorState, queue: PollState, count: int, now: float, *, stale: bool
    ) -> Turn:
        is_due = not queue.active and not queue.polling and queue.due_at <= now
        is_poll = count > 0 and (is_due or (self.burst and not queue.active and not queue.polling))
        turn = Turn(
            queue=queue,
            count=count,
            stale=stale,
            conclusive=queue.active or is_poll,
            is_poll=is_poll,
            version=queue.version,
            epoch=self._epoch,
            quiet=self._join_poll(queue) if is_poll and not executor.has_outcomes else (),
        )
        # A call that only saves outcomes precedes a switch, so it must not begin another turn.
        if count and (queue is not executor.queue or now - executor.since >= TURN_SECONDS):
            executor.since = now
        if count:
            queue.begin_poll(now)
        self._charge()
        executor.queue = queue
        executor.busy = True
        queue.executors += 1
        queue.polling |= is_poll
        self._busy += 1
        self._turns += 1
        queue.share.last_turn = self._turns
        self._budget -= count
        if len(self.queues) > 1 and self._timer is None:
            self._changed.notify()  # An idle executor must set the timer for the other queues.
        return turn

    def _join_poll(self, queue: PollState) -> list[PollState]:
        """Return the queues that this one's poll checks, and stop their timers meanwhile."""
        if queue.in_shared_poll or not queue.is_quiet:
            return []
        for other in queue.polls_with:
            other.in_shared_poll = True
        return [one for one in queue.polls_with if one.is_quiet]

    def _choose(self, executor: ExecutorState, now: float) -> PollState | None:
        """Pick a job thread's queue: its own for ``TURN_SECONDS``, then the least served one."""
        best: PollState | None = None
        for queue in self.queues:
            own = queue is executor.queue and executor.has_outcomes
            if not (own or queue.active or self._is_due(queue, now)):
                continue
            if queue is executor.queue and now - executor.since < TURN_SECONDS:
                return queue
            if best is None or queue.rank < best.rank:
                best = queue
        return best

    def _is_due(self, queue: PollState, now: float) -> bool:
        if not queue.needs_executor:
            return False
        if queue.due_at <= now:
            return True
        # A burst polls every queue again after its last job has finished.
        return (
            self.burst
            and self._busy == 0
            and queue.empty_epoch != self._epoch
            and not queue.outage.failures
        )

    def _back_off(self, queue: PollState) -> None:
        queue.empty_polls += 1
        quiet = queue.may_back_off and queue.empty_polls >= self._max_empty
        self._mark_idle(queue, self._backoff_interval if quiet else self._poll_interval)

    def _mark_idle(self, queue: PollState, pause: float) -> None:
        queue.active = queue.expects_jobs = False
        queue.poll_at = time.monotonic() + pause
        queue.version += 1

    def _is_finished(self) -> bool:
        if self.stopping:
            return True
        if self._busy:
            return False
        if self._budget <= 0:
            return True
        if not self.burst or self._background_calls or not all(map(self._is_empty, self.queues)):
            return False
        if self._epoch != self._final_epoch:  # Start the second round.
            self._epoch = self._final_epoch = self._epoch + 1
            return False
        return True

    def _is_empty(self, queue: PollState) -> bool:
        has_more = queue.active or queue.tracker.has_pending or queue.is_in_roll_call
        return queue.refusal is not None or (not has_more and queue.empty_epoch == self._epoch)

    def _wait(self, now: float) -> None:
        due = min((queue.due_at for queue in self.queues if queue.needs_executor), default=math.inf)
        if self._is_on_hold() or due >= self._timer_at:
            self._changed.wait()
            return
        self._timer_at, timer = due, object()
        self._timer = timer
        self._changed.wait(max(0.0, due - now))
        if self._timer is timer:
            self._timer_at, self._timer = math.inf, None
