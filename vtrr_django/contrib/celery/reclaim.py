"""The periodic reclaim: a Celery task, and its entry in beat's schedule."""

from __future__ import annotations

import logging
import time
from typing import TYPE_CHECKING, Any

from vtrr_django.contrib.celery.broker import RECLAIM_PRIORITY
from vtrr_django.domain.beat_tasks import reclaim_task
from vtrr_django.domain.forks import at_fork
from vtrr_django.domain.values import pluralize
from vtrr_django.execution.logs import Outage
from vtrr_django.maintenance import PRUNE_INTERVAL

if TYPE_CHECKING:
    from vtrr_django.queues.queue import Queue

logger = logging.getLogger("vtrr_django.celery")

_pruned: dict[str, float] = {}
_outages: dict[str, Outage] = {}
at_fork(after_in_child=_outages.clear)  # Each has a lock, which another thread may have held.


def task_name(queue: Queue) -> str:
    """Return the name of the queue's reclaim task, which names its beat entry too."""
    return reclaim_task(queue.name)


def schedule_of(queue: Queue) -> dict[str, dict[str, Any]]:
    """Return the beat entry of a queue, for apps that assign ``beat_schedule`` whole.

    A message that waited as long as the interval is dropped: the next one does its work.
    """
    config = queue.config
    interval = config.reclaim_interval
    return {
        task_name(queue): {
            "task": task_name(queue),
            "schedule": interval,
            "options": {
                "queue": config.reclaim_queue or config.celery_queue,
                "expires": max(1.0, interval),
                "expiration": max(1.0, interval),
                "priority": RECLAIM_PRIORITY,
                "ignore_result": True,
            },
        }
    }


def declare(app: Any, queue: Queue, *, periodic: bool) -> None:
    """Declare the reclaim task on an app and, if ``periodic``, put it on its schedule."""
    name = task_name(queue)
    if name not in app.tasks:

        def reclaim() -> int:
            return run(queue)

        reclaim.__doc__ = f"Reclaim expired leases and send triggers for queue {queue.name}."
        app.task(
            reclaim, name=name, shared=False, ignore_result=True, acks_late=False, max_retries=0
        )
    if periodic:
        for key, entry in schedule_of(queue).items():
            app.add_periodic_task(
                entry["schedule"], app.signature(entry["task"]), name=key, **entry["options"]
            )


def run(queue: Queue) -> int:
    """Reclaim, send triggers, write history and figures and, once a minute, trim.

    Returns how many leases had run out.
    """
    reclaimed = queue.reclaim_and_dispatch()
    queue.archive()
    _measure(queue)
    if reclaimed:
        logger.info(
            "Reclaimed %s on queue %s.",
            pluralize(reclaimed, "expired lease"),
            queue.name,
            extra={"queue": queue.name},
        )
    now = time.monotonic()
    if now >= _pruned.get(queue.name, 0.0):  # No lock is needed: pruning twice is harmless.
        _pruned[queue.name] = now + PRUNE_INTERVAL
        queue.prune()
    return reclaimed


def _measure(queue: Queue) -> None:
    """Write figures down. Without them jobs run as well: what is wrong is said once."""
    outage = _outages.get(queue.name)
    if outage is None:
        what = f"saving statistics for queue {queue.name}"
        outage = _outages[queue.name] = Outage(what, {"queue": queue.name}, logging.WARNING)
    try:
        queue.measure(beat=True)
    except Exception as error:  # noqa: BLE001 - see above
        outage.failed(error)
    else:
        outage.recovered()
