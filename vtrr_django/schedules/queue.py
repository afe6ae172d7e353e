"""The part of ``Queue`` that declares schedules."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import tzinfo
from functools import cached_property
from typing import Any

from vtrr_django.core.base import BaseQueue
from vtrr_django.core.targets import target_of
from vtrr_django.domain.periodic.timetable import Timetable
from vtrr_django.domain.values import Duration, check_task_name
from vtrr_django.exceptions import ValidationError
from vtrr_django.schedules.schedule import Schedule
from vtrr_django.schedules.scheduler import Scheduler


class SchedulingQueue(BaseQueue):
    """A queue with schedules."""

    scheduler: Scheduler | None = None
    """What fires the schedules in this process, if the queue has any."""

    @cached_property
    def schedules(self) -> dict[str, Schedule]:
        """The schedules that are declared in this process, by name."""
        return {}

    def schedule(
        self,
        name: str,
        task: object,
        *,
        cron: str | None = None,
        every: Duration | None = None,
        timezone: str | tzinfo | None = None,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
        tenants: Callable[[], Iterable[Any]] | str | None = None,
        spread: Duration = 0,
        skip_if_running: bool = False,
        **options: Any,
    ) -> Schedule:
        """Make this queue's workers enqueue a job periodically. Call this in a ``tasks.py``.

        Args:
            name: The schedule's name, which is unique in the queue.
            task: A task, a Django task, a handler or a message.
            cron: A cron expression. It needs the ``cron`` extra.
            every: An interval of at least a second, instead of ``cron``.
            timezone: The time zone of ``cron``. Defaults to ``TIME_ZONE``.
            args: The task's positional arguments.
            kwargs: The task's keyword arguments, or the fields of a handler's message.
            tenants: A function, or its dotted path, that returns the tenants that each get a job:
                their keys, pairs of a key and a time zone, or a mapping of those.
            spread: Delay each tenant's job by its own fixed part of this duration.
            skip_if_running: Skip a tenant whose previous job is still waiting or running.
            options: ``partition_key``, ``weight``, ``priority`` and ``expires``.

        Raises:
            ValidationError: An argument is invalid, or another schedule has this name.
        """
        name = check_task_name(name, "name")
        if skip_if_running:
            options["unique"] = "until_finished"
        try:
            target = target_of(self, task, args, {} if kwargs is None else kwargs)
            more: dict[str, Any] = {"timezone": timezone, "tenants": tenants, "spread": spread}
            timetable = Timetable.of(cron, every)
            schedule = Schedule(self, name, target, timetable, options=options, **more)
        except ValidationError as error:
            raise ValidationError(f"Schedule {name!r}, {error.path}", error.problem) from None
        # A module may be imported twice.
        if self.schedules.get(name, schedule).identity != schedule.identity:
            raise ValidationError("name", f"Queue {self.name!r} already has a schedule {name!r}.")
        self.schedules[name] = schedule
        self.scheduler = self.scheduler or Scheduler(self.schedules)
        return schedule
