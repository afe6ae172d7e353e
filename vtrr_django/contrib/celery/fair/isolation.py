"""Keep a task's context variables, such as Django's language and time zone, from the next task."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

from vtrr_django.contrib.celery.pool import is_green
from vtrr_django.domain.context.isolation import own_context
from vtrr_django.execution.connections.hooks import create_caches

_has_caches: ContextVar[bool] = ContextVar("vtrr_has_caches", default=False)


def isolate_tasks(pool: Any) -> None:
    """Make a pool run everything in a copy of its thread's context.

    That includes messages without a tenant, because later copies would inherit their changes.
    """
    pool.apply_async = partial(_apply_async, pool.apply_async)


def is_isolated(pool: Any) -> bool:
    """Return whether :func:`isolate_tasks` was called for a pool."""
    return "apply_async" in vars(pool)


def _apply_async(apply_async: Callable[..., Any], target: Any, *args: Any, **options: Any) -> Any:
    # These may call a task's errbacks in the main process, from which new processes are forked.
    for name in ("callback", "error_callback", "timeout_callback"):
        if options.get(name) is not None:
            options[name] = partial(_call_in_copy, options[name])
    return apply_async(partial(_run_task, target), *args, **options)


def _run_task(target: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    if not (_has_caches.get() or is_green()):  # A greenlet runs only one task.
        _has_caches.set(True)
        create_caches()
    return _call_in_copy(target, *args, **kwargs)


def _call_in_copy(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    return own_context().run(function, *args, **kwargs)
