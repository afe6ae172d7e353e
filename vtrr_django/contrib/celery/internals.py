"""Every use of Celery's, billiard's and kombu's private interfaces.

These have no public equivalent. They were checked against Celery 5.4 and 5.7.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from types import SimpleNamespace
from typing import Any

from billiard import common
from celery import _state


def current_app() -> Any:
    """Return the current app itself, rather than a proxy."""
    return _state.get_current_app()


def on_every_app(callback: Callable[[Any], None]) -> None:
    """Call ``callback`` for each finalized app now, and for other apps when they are finalized."""
    _state.connect_on_app_finalize(callback)  # Celery keeps these in a set.
    for app in _state._get_active_apps():
        if app.finalized:
            callback(app)


def is_fallback_app(app: Any) -> bool:
    """Return whether Celery created the app because the project has not loaded one."""
    return app.main == "default" and app._config_source is None


def reset_call_guard(request: Any) -> None:
    """Let ``Task.__call__`` reuse the current request, which Celery allows once per message."""
    request._protected = 0


@contextmanager
def as_current_task(task: Any, request: Any) -> Iterator[None]:
    """Set ``celery.current_task`` and its ``request``, as Celery does while it runs a task."""
    _state.push_current_task(task)
    task.request_stack.push(request)
    try:
        yield
    finally:
        task.request_stack.pop()
        _state.pop_current_task()


def skip_timers(result: Any) -> None:
    """Keep a prefork pool from starting a message's timers, which it stores until they are due."""
    if hasattr(result, "_on_timeout_set"):
        result._on_timeout_set = None


def is_redis_channel(channel: Any) -> bool:
    """Return whether a kombu channel stores messages in Redis lists."""
    return hasattr(channel, "_q_for_pri")


def priority_list(channel: Any, celery_queue: str, priority: int) -> str:
    """Return the name of the Redis list for messages of one priority."""
    return str(channel._q_for_pri(celery_queue, priority))


def capture_pushes(channel: Any) -> list[tuple[str, str]]:
    """Make a Redis channel add ``(key, message)`` pairs to the returned list instead of sending."""
    pushes: list[tuple[str, str]] = []
    recorder = SimpleNamespace(lpush=lambda key, message: pushes.append((key, message)))
    channel.conn_or_acquire = lambda client=None: nullcontext(recorder)
    return pushes


def is_terminating() -> bool:
    """Return whether a signal has made this pool process raise SystemExit."""
    return bool(common._should_have_exited[0])
