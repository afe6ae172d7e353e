"""The Celery task ``vtrr_queue.reclaim.<name>``, and its entry in beat's schedule."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, cast

from vtrr_django.contrib.celery.broker import RECLAIM_PRIORITY, delete_expired, logger
from vtrr_django.domain.forks import at_fork
from vtrr_django.execution.maintenance import (
    OPTIONAL_STEPS,
    MaintenanceStep,
    create_steps,
    finish_paused,
)
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.schedules.beat_tasks import reclaim_task

_steps: dict[Queue, dict[str, MaintenanceStep]] = {}
at_fork(after_in_child=_steps.clear)  # Each has a lock, which another thread may have held.


def beat_schedule(queue: Queue) -> dict[str, dict[str, Any]]:
    """Return a queue's ``beat_schedule`` entry. Each message expires when the next is sent."""
    config = queue.declared_config
    interval = config.reclaim_interval
    return {
        reclaim_task(queue.name): {
            "task": reclaim_task(queue.name),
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


class ReclaimMixin:
    """Deletes the task's expired messages from a Redis broker whenever beat sends another.

    Redis doesn't expire them, and workers don't get to them while any triggers are waiting.
    """

    def apply_async(self: Any, *args: Any, **options: Any) -> Any:
        result = cast("Any", super()).apply_async(*args, **options)
        if (producer := options.get("producer")) is not None and options.get("queue"):
            try:
                delete_expired(producer.channel, self.name, options)
            except Exception as error:  # noqa: BLE001 - the new message has been sent
                logger.warning("Could not delete the expired messages of %s: %s", self.name, error)
        return result


def register(app: Any, queue: Queue, *, periodic: bool) -> None:
    """Register the reclaim task on an app. With ``periodic``, also schedule it."""
    name = reclaim_task(queue.name)
    if name not in app.tasks:

        def reclaim() -> int:
            count = run(queue)
            finish([queue])
            return count

        reclaim.__doc__ = f"Reclaim expired leases and send triggers for queue {queue.name}."
        app.task(
            reclaim,
            name=name,
            base=type("ReclaimTask", (ReclaimMixin, app.Task), {}),
            shared=False,
            ignore_result=True,
            acks_late=False,
            max_retries=0,
        )
    if periodic:
        for key, entry in beat_schedule(queue).items():
            app.add_periodic_task(
                entry["schedule"], app.signature(entry["task"]), name=key, **entry["options"]
            )


def run(queue: Queue) -> int:
    """Maintain a queue once for beat, and return the number of expired leases.

    Beat's schedule decides how often this happens. Pruning and the inventory keep their intervals.
    """
    steps = _steps.get(queue)
    if steps is None:
        steps = create_steps(queue.source, beat=True)
        # This process may never get another message.
        steps["prune"].due = steps["inventory"].due = 0.0
        _steps[queue] = steps
    results = {}
    for name, step in steps.items():
        if name not in ("prune", "inventory") or step.is_due:
            results[name] = step.try_run() if name in OPTIONAL_STEPS else step.run()
    return cast("int", results["reclaim"])


def finish(queues: Iterable[Queue]) -> None:
    """Complete the steps that have paused in :func:`run`, and run the others when they are due."""
    finish_paused([step for queue in queues for step in _steps.get(queue, {}).values()])
