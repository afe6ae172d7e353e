"""The Celery tasks for beat, on every app; and reclaiming where beat reads no rows."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any, Final

from celery import _state as celery_state
from celery.signals import beat_init, worker_init
from django.apps import apps
from django.utils.module_loading import import_string

from vtrr_django.contrib.beat.enqueue import enqueue
from vtrr_django.contrib.celery import reclaim
from vtrr_django.contrib.celery.task import declare
from vtrr_django.domain.beat_tasks import MAINTENANCE_TASK
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, VTRRError
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.tasks.task import Task

logger = logging.getLogger("vtrr_django.beat")

ENQUEUE: Final = "vtrr_queue.enqueue"
"""The Celery task that enqueues what its arguments describe."""


def connect() -> None:
    """Declare the tasks on every app there is or will be; again does nothing."""
    celery_state.connect_on_app_finalize(declare_on)
    for app in celery_state._get_active_apps():
        if app.finalized:
            declare_on(app)
    beat_init.connect(schedule_reclaims, dispatch_uid="vtrr_django.contrib.beat")
    worker_init.connect(declare_polled_tasks, dispatch_uid="vtrr_django.contrib.beat")


def declare_polled_tasks(sender: Any, **kwargs: Any) -> None:
    """Let a Celery worker convert messages for tasks that have moved to ``vtrr_worker``.

    Celery discards a message if its task is not registered.
    """
    for queue in all_queues():
        if queue.config.celery_queue is None:
            for task in queue.runnables.values():
                if isinstance(task, Task) and task.name not in sender.app.tasks:
                    declare(sender.app, queue, task)


def declare_on(app: Any) -> None:
    """Declare the tasks on a finalized app, unless it has them."""
    if ENQUEUE not in app.tasks:
        app.task(
            run_enqueue,
            name=ENQUEUE,
            bind=True,
            shared=False,
            acks_late=True,  # a worker that dies half way leaves the other half to the next
            autoretry_for=(StoreUnavailable,),
            retry_backoff=5,
            max_retries=5,
        )
        app.task(
            upkeep,
            name=MAINTENANCE_TASK,
            shared=False,
            ignore_result=True,
            acks_late=False,
            max_retries=0,
        )
    with suppress(ConfigurationError):  # the checks say so, and every use of a queue
        for queue in all_queues():
            if queue.config.celery_queue is not None:
                # Their rows call it, also where no task of the queue was ever imported.
                reclaim.declare(app, queue, periodic=False)


def run_enqueue(self: Any, *args: Any, **kwargs: Any) -> int:
    """Enqueue a job into a fair queue, or one for each tenant.

    Keyword arguments: queue, task, args, kwargs, weight, priority, delay, and partition_key
    or partitions, the dotted path of a callable that returns the keys of all tenants.
    """
    if args:
        raise TypeError(f"{ENQUEUE} takes no positional arguments. Use keyword arguments instead.")
    ids = enqueue(kwargs, self.request.id)
    logger.info(
        "Enqueued %s for task %s on queue %s.",
        pluralize(len(ids), "job"),
        kwargs["task"],
        kwargs["queue"],
        extra={"queue": kwargs["queue"]},
    )
    return len(ids)


def upkeep() -> None:
    """Do for each queue that Celery does not run what its workers do all the time.

    Raises:
        VTRRError: it failed for a queue; the others were seen to.
    """
    failed: list[str] = []
    for queue in all_queues():
        if queue.config.celery_queue is None and not _seen_to(queue):
            failed.append(queue.name)
    if failed:
        raise VTRRError(
            f"Queue maintenance failed for {', '.join(failed)}. See the log for details."
        )


def _seen_to(queue: Queue) -> bool:
    try:
        reclaim.run(queue)
    except Exception as error:
        logger.warning(
            "Maintenance failed for queue %s (%s: %s).",
            queue.name,
            type(error).__name__,
            error,
            exc_info=None if isinstance(error, StoreUnavailable) else error,
            extra={"queue": queue.name},
        )
        return False
    return True


def schedule_reclaims(sender: Any, **kwargs: Any) -> None:
    """Have a beat that reads no rows reclaim all the same, as settings say.

    With django-celery-beat installed, ``beat_schedule`` has no entries of ours: its scheduler
    would write them over an operator's edits at each start. Which scheduler beat uses is
    known in beat alone, for its command line may say it.
    """
    if not apps.is_installed("django_celery_beat"):
        return
    scheduler = sender.scheduler
    reads_rows = import_string("vtrr_django.contrib.beat.inspect.reads_rows")
    if reads_rows(type(scheduler)):
        return
    logger.warning(
        "Celery beat is using %s, which ignores the periodic tasks in the database. Reclaim will "
        "run at the intervals in your settings. To use the database schedule, start beat with "
        "--scheduler django_celery_beat.schedulers:DatabaseScheduler.",
        type(scheduler).__name__,
    )
    for queue in all_queues():
        if queue.config.celery_queue is not None:
            scheduler.update_from_dict(reclaim.schedule_of(queue))
