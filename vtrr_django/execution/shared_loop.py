"""The event loop that a process's async jobs share, unless their ``EVENT_LOOP`` is ``"job"``.

Each job keeps its thread, which waits for the coroutine and serves its ``sync_to_async`` calls.
Never raise an exception in the loop's thread from outside, because it could hit another job.
"""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Executor
from contextlib import contextmanager
from contextvars import Context
from typing import Any, Final, NoReturn

from asgiref.sync import AsyncToSync, SyncToAsync

from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.forks import at_fork, fork_safe_lock
from vtrr_django.domain.job import LeasedJob
from vtrr_django.exceptions import Snooze
from vtrr_django.execution import coroutines
from vtrr_django.execution.leftover_tasks import JobTask
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.loop_timeouts import Stall, extend_timeouts

CHECK_INTERVAL: Final = 0.05
BLOCKED_SECONDS: Final = 0.5
"""How long a job may run without an ``await`` before it is logged."""

LOG_INTERVAL: Final = 60.0

START_SECONDS: Final = 5.0
"""How long a new job waits for a blocked loop before it is left to another process."""

SNOOZE_SECONDS: Final = 1.0

REPLACE_SECONDS: Final = 30.0
"""How long one call may block the loop before later jobs get another one.

That is a last resort, because a client's open connections belong to the old loop.
"""

HUNG_SECONDS: Final = 120.0
"""How long started jobs wait for such a call. They then run again, which repeats their work."""


class _NoThread(Executor):
    """Keeps asgiref from using a thread whose connections no job or ``TENANT_SCOPE`` has set up."""

    def submit(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise RuntimeError("This asyncio task has no running job, so it cannot use sync_to_async.")


class _SharedLoop:
    """A loop with two threads. One runs it, and the other finds the jobs that block it.

    ``running`` has an entry for each job that is using the loop, by lease token. ``blocker`` is
    the job whose task the last check found blocking it, even if that job has ended.
    """

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.loop.set_task_factory(self._create_task)
        AsyncToSync.loop_thread_executors[self.loop] = _NoThread()  # type: ignore[assignment]
        self.blocker: LeasedJob | None = None
        self.running: dict[str, Stall] = {}
        extend_timeouts(self.loop, self._own_stall)
        self.has_new_job = threading.Event()
        self._logged_at: dict[str, float] = {}
        self.thread = threading.Thread(target=self._run, name="vtrr-event-loop", daemon=True)
        self.thread.start()
        threading.Thread(target=self._watch, name="vtrr-event-loop-watch", daemon=True).start()
        self.is_usable = self.ping()
        self.is_usable.wait()  # Older versions of asgiref ignore a loop that is not running yet.

    def _create_task(self, loop: Any, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        return JobTask(coroutine, loop=loop, **options)

    def _own_stall(self) -> Stall | None:
        return None if (job := CURRENT_JOB.get()) is None else self.running.get(job.token)

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        while True:  # One job's sys.exit() or loop.stop() must not stop the others.
            try:
                self.loop.run_forever()
            except (SystemExit, KeyboardInterrupt):
                logger.exception("An asyncio task tried to exit. The shared event loop continues.")

    def ping(self) -> threading.Event:
        answered = threading.Event()
        self.loop.call_soon_threadsafe(answered.set)
        return answered

    def _watch(self) -> None:
        while self.has_new_job.wait():
            self.has_new_job.clear()
            while self.running:
                self._check()
                time.sleep(CHECK_INTERVAL)

    def _check(self) -> None:
        """Wait until the loop responds, and record which jobs keep it busy meanwhile."""
        answered, checked_at = self.ping(), time.monotonic()
        previous, checks = None, 0
        while not answered.wait(CHECK_INTERVAL):
            now, task = time.monotonic(), asyncio.current_task(self.loop)
            # Unlike the clock, this count doesn't advance while the whole process is frozen.
            checks = checks + 1 if task is previous else 0
            self.blocker = job = task.job if isinstance(task, JobTask) else None
            if job is not None and checks * CHECK_INTERVAL >= BLOCKED_SECONDS:
                self._log(job, now)
            for token, stall in self.running.copy().items():
                if job is not None and token != job.token:
                    stall.seconds += now - checked_at
            if checks * CHECK_INTERVAL >= REPLACE_SECONDS:
                self.mark_blocked()
            if job is not None and checks * CHECK_INTERVAL >= HUNG_SECONDS:
                self.abandon_jobs_except(job)
            previous, checked_at = task, now
        self.blocker = None

    def mark_blocked(self) -> None:
        """Give later jobs another loop until this one responds again."""
        if self.is_usable.is_set():
            self.is_usable = self.ping()

    def abandon_jobs_except(self, blocker: LeasedJob) -> None:
        """Free the threads of the jobs that are waiting for this loop, and snooze those jobs."""
        coroutines.abandon(self.running.copy().keys() - {blocker.token})

    def _log(self, job: LeasedJob, now: float) -> None:
        if now >= self._logged_at.get(job.task_name, -math.inf) + LOG_INTERVAL:
            self._logged_at[job.task_name] = now
            logger.warning(
                "Job %s is blocking the shared event loop, so the other async jobs of this process "
                "cannot run. Call slow synchronous code with sync_to_async(), or give its queue "
                '"EVENT_LOOP": "job".',
                label(job),
                extra={
                    "queue": job.queue,
                    "job_id": job.id,
                    "task_name": job.task_name,
                    "partition_key": job.partition_key,
                },
            )


_loops: list[_SharedLoop] = []
"""The process's loop, and the substitutes that jobs have needed while it was blocked."""
_starting = fork_safe_lock()


def _get_loop() -> _SharedLoop:
    """Return the oldest usable loop, because the project's async objects belong to that."""
    with _starting:
        for shared in _loops:
            if shared.is_usable.is_set():
                return shared
        if _loops:
            logger.warning("The shared event loop is blocked. Jobs will use a new one meanwhile.")
        _loops.append(Context().run(_SharedLoop))  # Threads may inherit a context.
        return _loops[-1]


at_fork(after_in_child=_loops.clear)


@contextmanager
def selected() -> Iterator[None]:
    """Make ``async_to_sync`` use the shared loop in this thread, as it uses an ASGI server's."""
    shared, job = _get_loop(), CURRENT_JOB.get()
    token = "" if job is None else job.token
    state = vars(SyncToAsync.threadlocal)
    before = state.copy()
    try:
        state.update(main_event_loop=shared.loop, main_event_loop_pid=os.getpid())
        shared.running[token] = Stall()
        shared.has_new_job.set()
        if shared.blocker is not None and not shared.ping().wait(START_SECONDS):
            raise Snooze(SNOOZE_SECONDS)
        yield
    except coroutines.Abandoned:
        if job is not None:
            logger.warning("Job %s will run again, because its event loop has hung.", label(job))
        raise Snooze(SNOOZE_SECONDS) from None
    finally:
        shared.running.pop(token, None)
        state.clear()  # The thread's next job may need a loop of its own.
        state.update(before)


def caller_has_loop() -> bool:
    """Return whether a loop, such as an ASGI server's, is waiting for this thread."""
    state = vars(SyncToAsync.threadlocal)
    loop = state.get("main_event_loop")
    return bool(loop and loop.is_running() and state.get("main_event_loop_pid") == os.getpid())


def is_current_thread() -> bool:
    """Return whether the caller is running on the shared loop."""
    return any(shared.thread is threading.current_thread() for shared in _loops)


def stalled_seconds(job: LeasedJob) -> float:
    """Return how long other jobs have kept a job from running by blocking the shared loop."""
    return sum(stall.seconds for shared in _loops if (stall := shared.running.get(job.token)))


def _loops_blocked_by(job: LeasedJob) -> list[_SharedLoop]:
    return [one for one in _loops if (blocker := one.blocker) and blocker.token == job.token]


def blocked_by(job: LeasedJob) -> set[str]:
    """If a job is blocking the loop, return the lease tokens of all the jobs on that loop."""
    return {token for shared in _loops_blocked_by(job) for token in shared.running.copy()}


def replace_if_blocked_by(job: LeasedJob) -> None:
    """Move the other jobs to a new loop if this job, which is past its hard limit, blocks it."""
    for shared in _loops_blocked_by(job):
        shared.mark_blocked()
        shared.abandon_jobs_except(job)
