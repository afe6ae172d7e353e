"""The Celery tasks that beat calls: ``vtrr_queue.enqueue`` and ``vtrr_queue.upkeep``."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any, Final

from celery.signals import beat_init, worker_init, worker_process_init
from django.apps import apps
from django.utils.module_loading import import_string

from vtrr_django.conf import declared_settings
from vtrr_django.contrib.beat.enqueue import enqueue
from vtrr_django.contrib.celery.internals import on_every_app
from vtrr_django.contrib.celery.triggers import reclaim
from vtrr_django.contrib.celery.triggers.registration import (
    register_django_tasks,
    register_in_spawned_process,
    register_polled_tasks,
)
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import ConfigurationError, QuotaExceeded, StoreUnavailable, VTRRError
from vtrr_django.queues.queue import get_queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.queues.schedules.beat_tasks import MAINTENANCE_TASK

logger = logging.getLogger("vtrr_django.beat")

ENQUEUE: Final = "vtrr_queue.enqueue"


def connect() -> None:
    """Register the tasks on all current and future apps. It is safe to call this again."""
    on_every_app(register_on)
    beat_init.connect(schedule_reclaims, dispatch_uid="vtrr_django.contrib.beat")
    worker_process_init.connect(
        register_in_spawned_process, dispatch_uid="vtrr_django.contrib.beat"
    )
    worker_init.connect(register_polled_tasks, dispatch_uid="vtrr_django.contrib.beat")


def register_on(app: Any) -> None:
    """Register the tasks on a finalized app, unless it already has them."""
    if ENQUEUE not in app.tasks:
        app.task(
            run_enqueue,
            name=ENQUEUE,
            bind=True,
            shared=False,
            acks_late=True,  # If the worker dies, another one enqueues the remaining jobs.
            autoretry_for=(StoreUnavailable,),
            retry_backoff=5,
            max_retries=5,
        )
        app.task(
            run_maintenance,
            name=MAINTENANCE_TASK,
            shared=False,
            ignore_result=True,
            acks_late=False,
            max_retries=0,
        )
    with suppress(ConfigurationError):  # The system checks report this.
        settings = declared_settings()  # A task's module may be finalizing the app.
        for queue in map(get_queue, settings.queues):
            if queue.declared_config.celery_queue is not None:
                # Beat calls this task even if the queue's own task was never imported.
                reclaim.register(app, queue, periodic=False)
                if settings.django_tasks:
                    register_django_tasks(app, queue)


def run_enqueue(self: Any, *args: Any, **kwargs: Any) -> int:
    """Enqueue a job into a fair queue, or one for each tenant.

    Keyword arguments: queue, task, args, kwargs, weight, priority, delay, and partition_key
    or partitions, the dotted path of a callable that returns the keys of all tenants.
    """
    if args:
        raise TypeError(f"{ENQUEUE} takes no positional arguments. Use keyword arguments instead.")
    try:
        count = len(enqueue(kwargs, self.request.id))
    except QuotaExceeded as error:
        count = error.done
        logger.warning(
            "Periodic jobs of task %s were skipped. %s",
            kwargs["task"],
            " ".join([str(error), *error.__notes__]),
            extra={"queue": error.queue, "partition_key": error.partition_key},
        )
    logger.info(
        "Enqueued %s for task %s on queue %s.",
        pluralize(count, "job"),
        kwargs["task"],
        kwargs["queue"],
        extra={"queue": kwargs["queue"]},
    )
    return count


def run_maintenance() -> None:
    """Maintain the queues that ``vtrr_worker`` runs. A failure doesn't skip the other queues."""
    failed: list[str] = []
    queues = [queue for queue in all_queues() if queue.config.celery_queue is None]
    for queue in queues:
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
            failed.append(queue.name)
    reclaim.finish(queue for queue in queues if queue.name not in failed)
    if failed:
        raise VTRRError(
            f"Queue maintenance failed for {', '.join(failed)}. See the log for details."
        )


def schedule_reclaims(sender: Any, **kwargs: Any) -> None:
    """Schedule reclaims if django-celery-beat is installed but beat uses another scheduler.

    In that case ``beat_schedule`` has no reclaim entries. Only the beat process can detect it,
    because the scheduler may be chosen on the command line.
    """
    if not apps.is_installed("django_celery_beat"):
        return
    scheduler = sender.scheduler
    is_database_scheduler = import_string("vtrr_django.contrib.beat.inspect.is_database_scheduler")
    if is_database_scheduler(type(scheduler)):
        return
    logger.warning(
        "Celery beat is using %s, which ignores the periodic tasks in the database. Reclaim will "
        "run at the intervals in your settings. To use the database schedule, start beat with "
        "--scheduler django_celery_beat.schedulers:DatabaseScheduler.",
        type(scheduler).__name__,
    )
    for queue in all_queues():
        if queue.config.celery_queue is not None:
            scheduler.update_from_dict(reclaim.beat_schedule(queue))
