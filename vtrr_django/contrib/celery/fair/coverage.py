"""Report at a worker's startup what ``make_fair()`` covers, and what it leaves in the broker."""

from __future__ import annotations

from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.fair.options import FairOptions


def log_coverage(fair: FairOptions) -> None:
    """Log a warning for everything that the worker will not run fairly."""
    _warn_of_undeclared_queues(fair)
    if names := sorted(filter(fair.needs_broker, fair.app.tasks)):
        logger.warning(
            "These tasks have their own Strategy, so they stay in the broker and are not fair: %s.",
            ", ".join(names),
        )


def _warn_of_undeclared_queues(fair: FairOptions) -> None:
    """Report a name that is probably wrong. Without ``task_queues``, Celery accepts any name."""
    declared = fair.app.amqp.queues
    for name in map(fair.celery_queue, fair.sources):
        if fair.app.conf.task_queues and name not in declared:
            message = "make_fair() names the Celery queue %r, but task_queues only has %s."
            logger.warning(message, name, ", ".join(declared))
