"""Send ``task_finished``, and keep the Tasks framework from logging a stopped task as an error."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from typing import Any

from vtrr_django.backend.compat import framework_of
from vtrr_django.domain.job.progress import STOPPED

_IS_STOP = ContextVar("vtrr_is_stop", default=False)


def send_finished(sender: type, result: Any, error_class: str) -> None:
    """Send the signal for a task that has ended with this error class, if any."""
    if is_stop := error_class == STOPPED:
        # If these loggers were created on import, disable_existing_loggers could turn them off.
        for name in ("django.tasks", "django_tasks"):
            logging.getLogger(name).addFilter(_lower_level)
    token = _IS_STOP.set(is_stop)
    try:
        framework_of(result.task).signals.task_finished.send_robust(sender, task_result=result)
    finally:
        _IS_STOP.reset(token)


def _lower_level(record: logging.LogRecord) -> bool:
    """Turn the error for a stopped task into a warning, which doesn't reach ADMINS or Sentry."""
    if _IS_STOP.get() and record.levelno == logging.ERROR:
        record.levelno, record.levelname, record.exc_info = logging.WARNING, "WARNING", None
    return True
