"""Give each queue that a Celery app declares one of ours, for ``queues="all"``.

This reads only settings, so that senders and workers agree whichever tasks they have imported.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from vtrr_django import conf
from vtrr_django.conf.parsing import HeldQueues
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import MAX_QUEUE_NAME_LENGTH, as_queue_name
from vtrr_django.queues.queue import Queue, get_queue


class AllQueues:
    """Adds the queues to the settings when those are loaded. A call returns them by Celery name."""

    def __init__(self, app: Any) -> None:
        self._app = app
        self._queues: dict[str, Queue] = {}
        conf.hold_queues(self._configure)

    def __call__(self) -> Mapping[str, Queue]:
        conf.get_settings()
        return self._queues

    def _configure(self, configured: Mapping[str, QueueConfig]) -> HeldQueues:
        names = _our_names(self._app, configured)
        self._queues = {source: get_queue(name) for source, name in names.items()}
        for source, queue in self._queues.items():
            queue.hold_for(partial(str, source))
        return dict.fromkeys(names.values(), _default_name(self._app, configured))


def missing_queues(app: Any, configured: Mapping[str, QueueConfig]) -> dict[str, QueueConfig]:
    """Return the queues that have no entry in the settings. They copy the default queue's."""
    names = [name for name in _our_names(app, configured).values() if name not in configured]
    return conf.held_configs(dict.fromkeys(names, _default_name(app, configured)))


def _default_name(app: Any, configured: Mapping[str, QueueConfig]) -> str:
    """Return our queue for Celery's default queue, or "" if there is none."""
    return _our_names(app, configured).get(app.conf.task_default_queue, "")


def former_queue(app: Any, source: str) -> Queue | None:
    """Return the queue that may hold a formerly fair Celery queue's jobs, unless it is in use."""
    name, configured = as_queue_name(source), conf.get_settings().queues
    if get_queue(name).holds_for:
        return None
    queue = Queue(name, conf.held_configs({name: _default_name(app, configured)})[name])
    queue.hold_for(partial(str, source))
    return queue


def _our_names(app: Any, configured: Mapping[str, QueueConfig]) -> dict[str, str]:
    names: dict[str, str] = {}
    default = app.conf.task_default_queue
    sources = _declared(app) - {config.celery_queue for config in configured.values()}
    if default in sources and as_queue_name(default) not in configured:
        names[default] = conf.DEFAULT_QUEUE  # As without "all", so that its waiting jobs still run.
    for source in sorted(sources - names.keys(), key=lambda one: (one != as_queue_name(one), one)):
        name = as_queue_name(source)
        if name in names.values():
            name = f"{name[: MAX_QUEUE_NAME_LENGTH - 9]}-{zlib.crc32(source.encode()):08x}"
        names[source] = name
    return names


def _declared(app: Any) -> set[str]:
    """Return the app's queues, except those that belong to one worker, such as a broadcast's."""
    queues = app.amqp.Queues(app.conf.task_queues, create_missing=True)
    found = [
        queues[one] if isinstance(one, str) else one
        for one in (*queues, app.conf.task_default_queue, *_routed(app.conf.task_routes))
        if one
    ]
    return {
        queue.name
        for queue in found
        if not (queue.auto_delete or queue.exclusive)
        and getattr(queue.exchange, "type", None) not in ("fanout", "headers")
    }


def _routed(routers: Any) -> Iterator[Any]:
    """Yield the queues in ``task_routes``. Those that a function chooses cannot be known."""
    for router in routers if isinstance(routers, list | tuple) else [routers]:
        if isinstance(router, Mapping | list | tuple):
            for route in dict(router).values():
                yield route.get("queue") if isinstance(route, Mapping) else route
