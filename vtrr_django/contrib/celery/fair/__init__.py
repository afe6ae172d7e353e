"""Make ordinary Celery tasks fair.

A sender stores each message as a job instead of publishing it (``sending``). A worker's main
process leases jobs when its pool has room (``feeder``), and handles their messages as if they came
from the broker (``delivery``). Celery then runs them in its usual way (``running``).

A leased job never waits in the broker, where a worker without ``make_fair()`` could run it and fail
to report its outcome.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Literal

from celery import Celery, signals

from vtrr_django import conf
from vtrr_django.conf.parsing import HeldQueues
from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.fair.all_queues import AllQueues
from vtrr_django.contrib.celery.fair.options import ATTRIBUTE, FairOptions, TenantFunction
from vtrr_django.contrib.celery.fair.sending import send_task
from vtrr_django.contrib.celery.fair.step import FairStep
from vtrr_django.contrib.celery.fair.tenants import keep_tenant_until_commit
from vtrr_django.contrib.celery.internals import current_app
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.queues.queue import Queue, get_queue

by_app_name: dict[str | None, FairOptions] = {}


def make_fair(
    app: Any,
    *,
    queues: Mapping[str, str] | Literal["all"] | None = None,
    tenant: TenantFunction | None = None,
    rerun_after_crash: bool = False,
) -> None:
    """Share a Celery app's workers fairly between tenants. Call this where the app is created.

    Args:
        app: The Celery app.
        queues: Maps Celery's queues to ours. By default, Celery's default queue uses "default".
            "all" covers each queue in the app's settings, and needs no entries in ours.
        tenant: Called as ``tenant(task_name, args, kwargs)`` if there is no current tenant. It
            returns a tenant's key, or None.
        rerun_after_crash: Run any task again if its process dies, even without ``acks_late``.

    Raises:
        ConfigurationError: An argument is invalid.
    """
    if not isinstance(app, Celery):
        raise ConfigurationError(f"make_fair() needs a Celery app, not {describe(app)}.")
    if tenant is not None and not callable(tenant):
        raise ConfigurationError(
            f"tenant: Must be a function that takes a task's name, args and kwargs, not "
            f"{describe(tenant)}."
        )
    options = FairOptions(app, _hold(app, queues), tenant, rerun_after_crash, _loading_module())
    if not options.covers_all:
        conf.hold_queues(_held_with_celery_queue)
    by_app_name[app.main] = options
    _install(options)
    keep_tenant_until_commit()
    app.steps["consumer"].add(FairStep)


def _held_with_celery_queue(configured: Mapping[str, QueueConfig]) -> HeldQueues:
    """Return the queues that ``make_fair()`` names and that may have inherited ``CELERY_QUEUE``."""
    return {
        name: name
        for name, config in configured.items()
        if config.celery_queue and get_queue(name).holds_for
    }


def _install(options: FairOptions) -> None:
    setattr(options.app, ATTRIBUTE, options)
    options.app.send_task = partial(send_task, options)


def _loading_module() -> str:
    """Return the name of the module whose import has led to this call."""
    frame = inspect.currentframe()
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    return "__main__" if frame is None else frame.f_globals.get("__name__", "__main__")


def _install_in_spawned_process(**kwargs: Any) -> None:
    """A spawned pool process runs its tasks on a copy of the app, which has only its settings."""
    app = current_app()
    if not app.conf.get(ATTRIBUTE) or hasattr(app, ATTRIBUTE):
        return
    if options := by_app_name.get(app.main):
        _install(replace(options, app=app))
    else:
        logger.warning(
            "This spawned process has not called make_fair(), so the tasks that it sends go to "
            "the broker without a tenant. Call it at the top level of your Celery app's module."
        )


def _hold(app: Any, queues: object) -> Callable[[], Mapping[str, Queue]]:
    """Reserve our queues for Celery's messages, and return ``FairOptions.queues``."""
    if queues == "all":
        return AllQueues(app)
    if queues is None:
        get_queue().hold_for(lambda: app.conf.task_default_queue)
        return lambda: {app.conf.task_default_queue: get_queue()}
    if not (isinstance(queues, Mapping) and queues and all(isinstance(k, str) for k in queues)):
        raise ConfigurationError(
            'queues: Must map the names of Celery\'s queues to ours, as in {"celery": "default"}, '
            f'or be "all", not {queues!r}.'
        )
    sources: dict[Queue, str] = {}
    for celery_queue, name in queues.items():
        if (first := sources.setdefault(get_queue(name), celery_queue)) != celery_queue:
            raise ConfigurationError(
                f"queues: The Celery queues {first!r} and {celery_queue!r} both use {name!r}. "
                "Give each its own queue, because a worker may consume only one of them."
            )
    for queue, celery_queue in sources.items():
        queue.hold_for(partial(str, celery_queue))
    return {celery_queue: queue for queue, celery_queue in sources.items()}.copy


signals.worker_process_init.connect(_install_in_spawned_process)
