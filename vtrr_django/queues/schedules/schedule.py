"""A schedule's row in the database, and what it means for the next run."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from django.db import IntegrityError
from django.db.models import QuerySet

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Conflict, Store
from vtrr_django.db.timeouts import slow
from vtrr_django.queues.schedules.definition import Definition
from vtrr_django.queues.schedules.timetable import is_zone

if TYPE_CHECKING:
    from vtrr_django.models import ScheduleState

ZONE_CHECK: Final = timedelta(hours=1)
"""How often ``tenants`` is called to find new time zones, if tenants may have their own."""

_TICK: Final = timedelta(microseconds=1)


def schedule_rows(alias: str, queue: str) -> QuerySet[ScheduleState]:
    """Return the rows of a queue's schedules."""
    from vtrr_django.models import ScheduleState  # noqa: PLC0415 - tasks.py may be imported early

    return ScheduleState.objects.using(alias).filter(queue=queue)


class Schedule(Definition):
    """What :meth:`Queue.schedule` returns. Its methods affect all workers."""

    def __repr__(self) -> str:
        return f"<Schedule {self.name!r} on queue {self.queue.name!r}>"

    def pause(self) -> None:
        """Enqueue nothing until :meth:`resume` is called. Existing jobs are not affected."""
        self.update(lambda row, now: {"active_since": None})

    def resume(self) -> None:
        """Undo :meth:`pause`. The times that were due meanwhile are skipped."""
        self.update(lambda row, now: {"active_since": row.active_since or now})

    def run_now(self) -> None:
        """Make a worker enqueue the jobs within a few seconds, even if the schedule is paused."""

        def request(row: ScheduleState, now: datetime) -> dict[str, Any]:
            at = max(now, (row.run_until or row.handled_until) + _TICK)
            return {"requested_at": at, "retry_at": None}

        self.update(request)

    @property
    def store(self) -> Store:
        return Store(self.queue.config.database)

    @property
    def rows(self) -> QuerySet[ScheduleState]:
        return schedule_rows(self.store.alias, self.queue.name).filter(name=self.name)

    def now(self) -> datetime:
        """Return the database's time."""
        return from_microseconds(self.store.now())

    def read(self) -> tuple[ScheduleState, datetime]:
        """Return the row and the time. A new schedule has missed nothing."""
        store, now = self.store, self.now()
        if (row := store.with_retries(self.rows.first)) is None:
            store.transact(lambda cursor: self._create_row(now))
            row = store.with_retries(self.rows.get)
        return row, now

    def _create_row(self, now: datetime) -> None:
        try:
            if not self.rows.exists():
                self.rows.bulk_create([self.new_row(now)])
        except IntegrityError as error:
            raise Conflict("Another worker has added the same schedule.") from error

    def new_row(self, now: datetime) -> ScheduleState:
        """Return the unsaved row of a schedule that no worker has seen."""
        key = {"queue": self.queue.name, "name": self.name}
        return self.rows.model(**key, timing=self.timing, active_since=now, handled_until=now)

    def save(
        self, row: ScheduleState, also: Callable[[], object] = lambda: None, **values: Any
    ) -> bool:
        """Change the row and call ``also`` in one transaction, unless another process is faster."""

        def work(cursor: object) -> bool:
            same = self.rows.filter(pk=row.pk, version=row.version)
            if not list(same.select_for_update(skip_locked=True).values_list("pk")):
                return False
            same.update(version=row.version + 1, **values)
            also()
            return True

        if saved := self.store.transact(work, timeouts=slow()):
            vars(row).update(values, version=row.version + 1)
        return saved

    def update(self, change: Callable[[ScheduleState, datetime], dict[str, Any]]) -> None:
        """Wait for the row's lock, and save the values that ``change`` returns."""

        def work(cursor: object) -> None:
            row = self.rows.select_for_update().get()
            self.rows.update(version=row.version + 1, **change(row, self.now()))

        self.store.lock_for_writing()
        self.read()
        self.store.transact(work)

    def next_run(self, row: ScheduleState, after: datetime | None = None) -> datetime | None:
        """Return the first due time that has not been handled. It can be in the past."""
        after = after or row.handled_until
        times = [row.requested_at] if row.requested_at and row.requested_at > after else []
        if row.active_since is not None:
            after = max(after, row.active_since)
            zones = {zone if is_zone(zone) else self.zone for zone in row.zones or [""]}
            times += [self.timetable.first(after, zone) for zone in zones]
        return min(times, default=None)

    def next_work(self, row: ScheduleState) -> datetime | None:
        """Like :meth:`next_run`, but include an unfinished run and the search for time zones."""
        times = [self.next_run(row), row.run_until]
        if self.tenants is not None and self.timetable.cron and row.active_since is not None:
            if row.zones is None:
                times.append(max(row.handled_until, row.active_since))
            elif row.zones != [""]:
                times.append(max(row.handled_until + ZONE_CHECK, row.active_since))
        return min(filter(None, times), default=None)

    def due_time(self, row: ScheduleState, until: datetime, zone: str) -> datetime | None:
        """Return the newest unhandled due time in a time zone, up to ``until``."""
        after, requested = row.handled_until, row.requested_at
        times = [requested if requested and after < requested <= until else None]
        if row.active_since is not None:
            after = max(after, row.active_since)
            times.append(self.timetable.newest(after, until, zone or self.zone))
        return max(filter(None, times), default=None)
