"""One run of a schedule: enqueue the jobs that are due, in chunks.

Each chunk is committed with the position of its last tenant, so any worker can continue the run.
Redis cannot join that transaction. If a crash repeats a chunk there, the jobs' ids prevent
duplicates.
"""

from __future__ import annotations

import logging
import time
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import cache, partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.execution import error_text
from vtrr_django.queues.enqueuing.insertion import Exempt, Insertion
from vtrr_django.queues.limits.backlog import compare_backlogs, read_limits
from vtrr_django.queues.limits.settings import read_each
from vtrr_django.queues.schedules.schedule import Schedule
from vtrr_django.queues.schedules.tenants import ScheduleTenant, load_tenants

if TYPE_CHECKING:
    from vtrr_django.models import ScheduleState

logger = logging.getLogger("vtrr_django.schedules")

CHUNK: Final = 500

MIN_RETRY, MAX_RETRY = timedelta(seconds=5), timedelta(minutes=10)
"""A failed run waits for as long as it is late, within these limits, or for its next due time."""

_MAX_PAUSE: Final = 0.25


class ScheduleRun:
    """One process's part in a run. Set ``stopping`` to end it after the current chunk."""

    def __init__(self, schedule: Schedule) -> None:
        self.schedule = schedule
        self.stopping = False
        self._count = 0
        self._extra = {"queue": schedule.queue.name, "task_name": schedule.task_name}

    @repeatable()
    def __call__(self) -> None:
        """Enqueue what is due. Errors are logged, and recorded for the admin and health checks."""
        schedule = self.schedule
        try:
            tenants, skipped = self.load()
            self._enqueue(tenants, skipped)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - the run is retried
            self._log_error(error)
            with suppress(StoreUnavailable):  # The claim expires instead.
                self._record_failure(error)
        if self._count:
            jobs, names = pluralize(self._count, "job"), (schedule.name, schedule.queue.name)
            logger.info("Enqueued %s for schedule %s on queue %s.", jobs, *names, extra=self._extra)

    def load(self) -> tuple[list[ScheduleTenant], ValidationError | None]:
        """Return the schedule's tenants, and an error if some are invalid."""
        schedule = self.schedule
        if schedule.tenants is None:
            return [schedule.only_tenant], None
        return load_tenants(schedule.name, schedule.tenants)

    def _enqueue(self, tenants: list[ScheduleTenant], skipped: ValidationError | None) -> None:
        schedule, until = self.schedule, None
        zones = sorted({tenant.zone for tenant in tenants}) if schedule.timetable.cron else None
        end = {"zones": zones, "claimed_until": None, "retry_at": None} | _error_columns(skipped)
        while not self.stopping:
            started = time.monotonic()
            row, now = schedule.read()
            if until is None:
                if (work := schedule.next_work(row)) is None or work > now:
                    if row.claimed_until is not None:
                        schedule.save(row, claimed_until=None)
                    return
            elif row.run_until != until:
                return  # Another worker has finished this run.
            saved = self._save_chunk(row, now, tenants, end)
            if saved and row.run_until is None:
                if skipped is not None:
                    self._log_error(skipped)
                return
            if not schedule.may_block:
                return  # Another worker has the row. The maintenance thread must not wait.
            until = row.run_until
            if schedule.store.dialect.serial or not saved:  # SQLite's writers poll for the lock.
                time.sleep(min(time.monotonic() - started, _MAX_PAUSE))

    def _save_chunk(
        self, row: ScheduleState, now: datetime, tenants: list[ScheduleTenant], end: dict[str, Any]
    ) -> bool:
        """Enqueue the next chunk. After the last one, also save the values in ``end``."""
        schedule, until = self.schedule, row.run_until or now
        due_time = cache(partial(schedule.due_time, row, until))
        start = bisect_right(tenants, row.position, key=lambda tenant: tenant.digest)
        pairs = ((one, at) for one in islice(tenants, start, None) if (at := due_time(one.zone)))
        due = list(islice(pairs, CHUNK))
        values = end | {"handled_until": until, "run_until": None, "position": ""}
        if len(due) == CHUNK:
            values = {"run_until": until, "position": due[-1][0].digest}
        times = [at for _, at in due] if tenants else [due_time("")]
        values["last_run_at"] = max(filter(None, [*times, row.last_run_at]), default=None)
        insertion = self.prepare(schedule.jobs(due, (now - until).total_seconds()))
        if not schedule.save(row, insertion.write, **values):
            return False
        insertion.announce()
        self._count += len(insertion.new_jobs)
        return True

    def prepare(self, jobs: Sequence[NewJob]) -> Insertion:
        """Call the functions in the settings now, before the transaction that stores the jobs.

        A tenant whose share or backlog limit cannot be read must not stop the others' jobs.
        """
        engine, keys = self.schedule.queue.engine, {job.partition_key for job in jobs}
        engine.lock_for_writing()
        limits, unreadable = read_each(partial(read_limits, engine.config), keys)
        if error := next(iter(unreadable.values()), None):
            message = "PARTITION_BACKLOG was not applied to %s of schedule %s. Error: %s"
            names = (pluralize(len(unreadable), "tenant"), self.schedule.name)
            logger.error(message, *names, error, exc_info=error, extra=self._extra)
        errors = compare_backlogs(engine, jobs, limits)
        if full := {error.partition_key for error in errors}:
            names = (self.schedule.name, pluralize(len(full), "tenant"))
            logger.warning("Schedule %s skipped %s. %s", *names, errors[0], extra=self._extra)
        jobs = [job for job in jobs if job.partition_key not in full]
        return Insertion(self.schedule.queue, jobs, exempt=Exempt.SETTINGS, never_rerun=True)

    def _log_error(self, error: BaseException) -> None:
        names = (self.schedule.name, self.schedule.queue.name, error_text.reason(error))
        message = "Schedule %s on queue %s failed: %s"
        logger.error(message, *names, exc_info=error, extra=self._extra)

    def _record_failure(self, error: BaseException) -> None:
        schedule = self.schedule

        def change(row: ScheduleState, now: datetime) -> dict[str, Any]:
            late = now - (schedule.next_work(row) or now)
            retry_at = now + min(max(late, MIN_RETRY), MAX_RETRY)
            retry_at = min(retry_at, schedule.next_run(row, now) or retry_at)
            return {"claimed_until": None, "retry_at": retry_at} | _error_columns(error)

        schedule.update(change)


def _error_columns(error: BaseException | None) -> dict[str, Any]:
    if error is None:
        return {"error_class": "", "reason": ""}
    return {"error_class": error_text.error_class(error), "reason": error_text.reason(error)}
