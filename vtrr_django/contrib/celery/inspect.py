"""Read the Celery app's configuration for the system checks."""

from __future__ import annotations

from dataclasses import dataclass

from vtrr_django.contrib.celery.addresses import check_addresses
from vtrr_django.contrib.celery.connections import new_connection
from vtrr_django.contrib.celery.internals import current_app, is_fallback_app
from vtrr_django.tasks.task import BaseTask


@dataclass(frozen=True, kw_only=True, slots=True)
class AppInfo:
    """Settings of the current app. ``fallback`` means that the project has not loaded an app."""

    fallback: bool
    default_queue: str


def app_info() -> AppInfo:
    """Describe the current app without connecting to the broker."""
    app = current_app()
    check_addresses(app)
    new_connection(app).release()  # This checks the client library.
    return AppInfo(fallback=is_fallback_app(app), default_queue=app.conf.task_default_queue)


def redis_broker() -> tuple[str, int | None] | None:
    """Return the broker's host and port, or None unless it is Redis.

    With a socket or Sentinel, or without an app, the server is unknown, and so the port is None.
    """
    app = current_app()
    if is_fallback_app(app):
        return "", None
    with app.connection_for_write() as connection:
        if connection.transport.driver_type != "redis":
            return None
        is_direct = connection.transport_cls in ("redis", "rediss") and not connection.alt
        host = connection.hostname or "localhost"
        return host, int(connection.port or 6379) if is_direct and "/" not in host else None


def limits(task: BaseTask) -> tuple[float | None, float | None]:
    """Return a task's hard and soft time limits, ignoring the worker's command line."""
    app = current_app()
    base = task.options.base or app.Task
    return (
        task.time_limit or base.time_limit or app.conf.task_time_limit or None,
        task.soft_time_limit or base.soft_time_limit or app.conf.task_soft_time_limit or None,
    )
