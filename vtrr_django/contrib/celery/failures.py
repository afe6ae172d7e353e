"""Replace exceptions that would break the Celery worker or flood its logs."""

from __future__ import annotations

import pickle

from vtrr_django.contrib.celery import pool
from vtrr_django.execution import error_text


class JobFailed(Exception):
    """Replaces a job's exception if Celery cannot handle the original."""


def substitute(exc: BaseException) -> JobFailed:
    """Return a ``JobFailed`` with the exception's reason and traceback."""
    return JobFailed(error_text.reason(exc)).with_traceback(exc.__traceback__)


def short_exception(exc: BaseException) -> BaseException:
    """Return the exception, or a substitute if it is huge. Celery logs its ``repr()`` too."""
    is_huge = error_text.is_huge(exc) or error_text.has_huge_repr(exc)
    return substitute(exc) if is_huge else exc


def safe_exception(exc: BaseException) -> BaseException:
    """Return the exception, or a substitute if it is huge or would break the Celery worker.

    An exception that cannot be unpickled stops the pool's result handler. A MemoryError, or a
    BaseException such as ``CancelledError``, stops the whole worker.
    """
    if isinstance(exc, MemoryError) or not isinstance(exc, Exception):
        return substitute(exc)
    exc = short_exception(exc)
    if not pool.is_prefork():
        return exc
    try:
        pickle.loads(pickle.dumps(exc))  # noqa: S301 - our own data
    except BaseException:  # noqa: BLE001 - pickling runs the exception's own code
        return substitute(exc)
    return exc
