"""Report at a worker's startup what ``make_fair()`` covers, and what it leaves in the broker."""

from __future__ import annotations

from collections.abc import Iterable

from vtrr_django.conf import get_settings
from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.fair.options import FairOptions


def log_coverage(fair: FairOptions) -> None:
    """Log a warning for everything that the worker will not run fairly."""
    _log_queues(fair)
    _warn_of_undeclared_queues(fair)
    for queue in fair.queues().values():
        if queue.config.time_limit or queue.config.soft_time_limit:
            message = "The time limits of queue %s don't apply to Celery tasks. Set Celery's own."
            logger.warning(message, queue.name)
    if names := sorted(filter(fair.needs_broker, fair.app.tasks)):
        logger.warning(
            "These tasks have their own Strategy, so they stay in the broker and are not fair: %s.",
            ", ".join(names),
        )


def uncovered(fair: FairOptions, names: Iterable[str]) -> list[str]:
    """Return those of these Celery queues that could be fair, but are not."""
    # Broadcasts and worker_direct use temporary queues, which only the broker can provide.
    temporary = {name for name, one in list(fair.app.amqp.queues.items()) if one.auto_delete}
    return [name for name in names if name not in _covered(fair) | temporary]


def _covered(fair: FairOptions) -> set[str | None]:
    return {*fair.queues(), *(one.celery_queue for one in get_settings().queues.values())}


def _log_queues(fair: FairOptions) -> None:
    consumed = fair.app.amqp.queues.consume_from
    names = ", ".join(name for name in consumed if name in _covered(fair)) or "none"
    if not (others := uncovered(fair, consumed)):
        logger.info("Fair queues of this worker: %s.", names)
        return
    logger.warning(
        "Fair queues of this worker: %s. Not fair: %s. To cover those too, declare them in "
        'task_queues or task_routes, and call make_fair(app, queues="all").',
        names,
        ", ".join(others),
    )


def _warn_of_undeclared_queues(fair: FairOptions) -> None:
    """Report a name that is probably wrong. Without ``task_queues``, Celery accepts any name."""
    declared = fair.app.amqp.queues
    for name in () if fair.covers_all else fair.queues():
        if fair.app.conf.task_queues and name not in declared:
            message = "make_fair() names the Celery queue %r, but task_queues only has %s."
            logger.warning(message, name, ", ".join(declared))
