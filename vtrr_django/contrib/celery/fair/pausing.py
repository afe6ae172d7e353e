"""Which of a Celery app's tasks can be paused in a queue that holds its messages."""

from __future__ import annotations

from collections.abc import Iterator

from vtrr_django.contrib.celery.fair import by_app_name
from vtrr_django.contrib.celery.fair.options import NEVER_HELD, FairOptions
from vtrr_django.queues.queue import Queue


def routed_to(queue: Queue) -> Iterator[str]:
    """Yield the names of the tasks that go to a queue unless a call overrides their route."""
    for fair in _apps_of(queue):
        for name, task in list(fair.app.tasks.items()):
            options = {"queue": own} if (own := getattr(task, "queue", None)) else {}
            try:
                destination = fair.app.amqp.router.route(options, name)["queue"].name
            except Exception:  # noqa: BLE001, S112 - a router may need a call's arguments
                continue
            if destination == queue.holds_for:
                yield name


def stays_in_broker(queue: Queue, name: str) -> bool:
    """Return whether workers get a task from the broker, even if it is routed to this queue."""
    return name.startswith(NEVER_HELD) or any(fair.needs_broker(name) for fair in _apps_of(queue))


def _apps_of(queue: Queue) -> list[FairOptions]:
    return [fair for fair in by_app_name.values() if queue in fair.queues().values()]
