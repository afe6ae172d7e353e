"""Read the Celery app's configuration for the system checks."""

from __future__ import annotations

from dataclasses import dataclass

from vtrr_django.contrib.celery.broker import visibility_timeout
from vtrr_django.contrib.celery.internals import current_app, is_fallback_app
from vtrr_django.tasks.task import Runnable


@dataclass(frozen=True, kw_only=True, slots=True)
class AppInfo:
    """Settings of the current app. ``fallback`` means that the project has not loaded an app."""

    fallback: bool
    default_queue: str
    visibility_timeout: float | None


def app_info() -> AppInfo:
    """Describe the current app without connecting to the broker."""
    app = current_app()
    return AppInfo(
        fallback=is_fallback_app(app),
        default_queue=app.conf.task_default_queue,
        visibility_timeout=visibility_timeout(app),
    )


def limits(task: Runnable) -> tuple[float | None, float | None]:
    """Return a task's hard and soft time limits, ignoring the worker's command line."""
    app = current_app()
    base = task.options.base or app.Task
    return (
        task.time_limit or base.time_limit or app.conf.task_time_limit or None,
        task.soft_time_limit or base.soft_time_limit or app.conf.task_soft_time_limit or None,
    )
