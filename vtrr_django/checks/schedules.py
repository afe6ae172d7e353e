"""Check what a schedule cannot check when it is declared."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from django.core.checks import CheckMessage, Error

from vtrr_django.checks.utils import configured_queues
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.queues.registry import known_queues
from vtrr_django.schedules.schedule import Schedule
from vtrr_django.schedules.tenants import tenants_function


def check_schedules() -> Iterator[CheckMessage]:
    """E022: A schedule could not enqueue its jobs."""
    for queue in known_queues() if configured_queues() else ():
        for name, schedule in list(queue.schedules.items()):
            try:
                _try(schedule)
            except (ConfigurationError, ImportError, ValidationError) as error:
                message = f"Schedule {name!r} on queue {queue.name!r} cannot run. {error}"
                yield Error(message, obj=schedule.task_name, id="vtrr.E022")


def _try(schedule: Schedule) -> None:
    if schedule.queue.holds_for:
        raise ConfigurationError("make_fair() uses that queue, so it only runs Celery messages.")
    if schedule.tenants is not None:
        tenants_function(schedule.tenants)
    schedule.jobs([(schedule.only_tenant, datetime.now(UTC))], None)
