"""Import the tasks as a worker does, and check them.

Django runs the checks before ``migrate`` and ``runserver``, which an error would stop. Most of
these are warnings, because a module may only be importable on a worker, or once its tables exist.
"""

from __future__ import annotations

import traceback
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

from django.apps import AppConfig, apps
from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage, Error
from django.db import Error as DatabaseError

from vtrr_django.checks.fair_celery import check_fair_celery
from vtrr_django.checks.leases import check_time_limits
from vtrr_django.checks.utils import configured_queues
from vtrr_django.conf import get_config
from vtrr_django.conf.task_backends import fair_backends, outdated_backport
from vtrr_django.exceptions import ConfigurationError, UnknownQueueError, ValidationError
from vtrr_django.queues.registry import known_queues
from vtrr_django.queues.schedules.schedule import Schedule
from vtrr_django.queues.schedules.tenants import tenants_function
from vtrr_django.tasks.discovery import import_tasks, is_unrelated


def check_tasks(
    app_configs: Sequence[AppConfig] | None = None, **kwargs: Any
) -> Iterator[CheckMessage]:
    """Run the checks that need the tasks. This is one check because Django's have no order."""
    wanted = "vtrr.W022" not in settings.SILENCED_SYSTEM_CHECKS
    if wanted or not all(config.heartbeat for _, config in configured_queues()):
        for app in app_configs or apps.get_app_configs():
            yield from _import_tasks(app)
    if wanted:
        yield from _check_queues()
    yield from check_fair_celery()
    yield from check_schedules()
    yield from _check_backport()
    yield from check_time_limits()


def _import_tasks(app: AppConfig) -> Iterator[CheckMessage]:
    """E020: An app's tasks have a mistake. W022: They can't be imported here."""
    name = f"{app.name}.tasks"
    try:
        import_tasks(app)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a module can raise anything
        hint = "vtrr_worker imports the tasks.py of each installed app, so it will not start."
        if is_unrelated(app):
            hint = "Its package doesn't use vtrr_django, so vtrr_worker skips this module."
        elif isinstance(error, DatabaseError):
            hint = "The module queries the database when it is imported. Move that into a function."
        problem = f"{type(error).__name__}{_location(error, app)}: {error}"
        message = f"Importing this module raised {problem}"
        if _fails_everywhere(error) and not is_unrelated(app):
            yield checks.Error(message, hint=hint, obj=name, id="vtrr.E020")
        else:
            yield checks.Warning(message, hint=hint, obj=name, id="vtrr.W022")


def _fails_everywhere(error: BaseException) -> bool:
    """Return whether an error is a mistake in the code, such as an invalid task definition."""
    *_, (frame, _) = traceback.walk_tb(error.__traceback__)
    is_ours = str(frame.f_globals.get("__name__")).startswith("vtrr_django.")
    mistakes = (SyntaxError, NameError, *((TypeError, ValueError) if is_ours else ()))
    return isinstance(error, mistakes)


def _location(error: BaseException, app: AppConfig) -> str:
    """Describe the last line of the app's own code that ran, or the line with a syntax error."""
    if isinstance(error, SyntaxError) and error.filename:
        return f" at {error.filename}:{error.lineno}"
    location = ""
    for frame, line in traceback.walk_tb(error.__traceback__):
        if f"{frame.f_globals.get('__name__')}.".startswith(f"{app.name}."):
            location = f" at {frame.f_code.co_filename}:{line}"
    return location


def _check_queues() -> Iterator[CheckMessage]:
    """W023: Tasks are registered on a queue that is not configured."""
    for queue in known_queues():
        if not queue.runnables:
            continue
        with suppress(ConfigurationError):  # vtrr.E001 reports this.
            try:
                get_config(queue.name)
            except UnknownQueueError as error:
                message = f"These tasks cannot be enqueued: {', '.join(queue.runnables)}."
                path = "settings.VTRR['QUEUES']"
                yield checks.Warning(message, hint=str(error), obj=path, id="vtrr.W023")


def _check_backport() -> Iterator[CheckMessage]:
    """W025: The project imports a version of django-tasks that is too old."""
    if (problem := outdated_backport()) and fair_backends():
        hint = "Until then, tasks from django_tasks may be refused, and its signals are not sent."
        yield checks.Warning(problem, hint=hint, obj="settings.TASKS", id="vtrr.W025")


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
