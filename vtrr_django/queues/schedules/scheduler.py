"""A queue's schedules, and the maintenance step that starts their runs."""

from __future__ import annotations

import time
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from vtrr_django.domain.values import check_task_name
from vtrr_django.exceptions import ValidationError
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.threads import StoreThread
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.targets import target_of
from vtrr_django.queues.schedules.run import ScheduleRun, logger
from vtrr_django.queues.schedules.schedule import Schedule, schedule_rows
from vtrr_django.queues.schedules.timetable import Timetable

if TYPE_CHECKING:
    from vtrr_django.models import ScheduleState

POLL_SECONDS: Final = 5.0
"""How soon a worker notices a change, such as a request to run a schedule now."""

BUSY_POLL_SECONDS: Final = 0.5

CHANGE_GRACE: Final = timedelta(minutes=5)
"""When a schedule's timing changes, its older due times don't count as missed."""


class _RunThread(StoreThread):
    """Calls ``tenants`` and enqueues the jobs, so that neither delays jobs or maintenance."""

    def __init__(self, schedule: Schedule) -> None:
        super().__init__(name=f"vtrr-schedule-{schedule.name}", daemon=True)
        self.work = ScheduleRun(schedule)

    def run(self) -> None:
        hooks = DjangoHooks()
        try:
            hooks.before_store()
            self.work()
        finally:
            hooks.thread_exit()


class Scheduler:
    """Fires one queue's schedules in this process. Any number of processes can do so at once.

    A worker claims a run for ``LEASE_SECONDS`` at a time. That only keeps others from repeating its
    work. ``Schedule.save()`` is what prevents duplicate jobs.
    """

    def __init__(self, queue: BaseQueue) -> None:
        self._queue = queue
        self.schedules: dict[str, Schedule] = {}
        self._threads: dict[str, _RunThread] = {}

    def declare(
        self, name: str, task: object, args: Any, kwargs: Any, *, cron: Any, every: Any, **more: Any
    ) -> Schedule:
        """Validate and add a schedule. See :meth:`Queue.schedule`."""
        queue, name = self._queue, check_task_name(name, "name")
        try:
            target = target_of(queue, task, args, {} if kwargs is None else kwargs)
            schedule = Schedule(queue, name, target, Timetable.of(cron, every), **more)
        except ValidationError as error:
            raise ValidationError(f"Schedule {name!r}, {error.path}", error.problem) from None
        if not schedule.repeats(self.schedules.get(name, schedule)):
            raise ValidationError("name", f"Queue {queue.name!r} already has a schedule {name!r}.")
        self.schedules[name] = schedule
        return schedule

    @property
    def is_busy(self) -> bool:
        """Whether a run is in progress in this process."""
        return any(thread.is_alive() for thread in list(self._threads.values()))

    def tick(self, *, renew_only: bool = False) -> float:
        """Renew claims and start the runs that are due. Return the seconds until the next call."""
        schedules, started = list(self.schedules.values()), time.monotonic()
        if not schedules:
            return POLL_SECONDS
        store, now = schedules[0].store, schedules[0].now()
        query = schedule_rows(store.alias, self._queue.name)
        rows = {row.name: row for row in store.with_retries(lambda: list(query.all()))}
        length, waits = timedelta(seconds=self._queue.config.lease_seconds), [POLL_SECONDS]
        for schedule in schedules:
            row = rows.get(schedule.name) or schedule.read()[0]
            if (thread := self._threads.get(schedule.name)) is not None and thread.is_alive():
                if row.claimed_until is not None and row.claimed_until < now + length * 0.75:
                    schedule.save(row, claimed_until=now + length)
                waits.append(BUSY_POLL_SECONDS)
            elif not renew_only:
                waits.append(self._start(schedule, row, now, length))
        return min(waits) - (time.monotonic() - started)

    def _start(
        self, schedule: Schedule, row: ScheduleState, now: datetime, length: timedelta
    ) -> float:
        if row.timing != schedule.timing and not (row.run_until or row.claimed_until):
            since = row.active_since and max(row.active_since, now - CHANGE_GRACE)
            if not schedule.save(row, timing=schedule.timing, active_since=since):
                return BUSY_POLL_SECONDS
        if (work := schedule.next_work(row)) is None:
            return POLL_SECONDS
        if (start := max(work, row.retry_at or work)) > now:
            return (start - now).total_seconds()
        if not schedule.may_block:
            ScheduleRun(schedule)()
        elif (row.claimed_until or now) > now:
            return 2 * BUSY_POLL_SECONDS
        elif schedule.save(row, claimed_until=now + length):
            thread = self._threads[schedule.name] = _RunThread(schedule)
            thread.start()
        return BUSY_POLL_SECONDS

    def close(self, timeout: float) -> None:
        """Wait for this process's runs, and then leave the unfinished ones to other workers."""
        deadline = time.monotonic() + timeout
        for thread in list(self._threads.values()):
            thread.join(max(0.0, deadline - time.monotonic()))
            if thread.is_alive():
                thread.work.stopping = True
                thread.join(BUSY_POLL_SECONDS)  # Its current chunk has locked the row.
                schedule = thread.work.schedule
                schedule.save(schedule.read()[0], claimed_until=None)
                logger.warning("Left the run of schedule %s to another worker.", schedule.name)
