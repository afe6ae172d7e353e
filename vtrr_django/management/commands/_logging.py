"""Default logging for long-running commands."""

from __future__ import annotations

import contextlib
import logging
import sys
from collections.abc import Iterator

from django.conf import settings

from vtrr_django.queues.reports import job_log

PACKAGE = "vtrr_django"
LEVELS = {0: logging.WARNING, 1: logging.INFO}


@contextlib.contextmanager
def log_to_stderr(verbosity: int) -> Iterator[None]:
    """Log to stderr if the project has no handler for this package's loggers."""
    package = logging.getLogger(PACKAGE)
    if package.hasHandlers():
        yield
        return
    handler = _handler()
    level = package.level
    package.addHandler(handler)
    if level == logging.NOTSET:
        package.setLevel(LEVELS.get(verbosity, logging.DEBUG))
        job_log.connect()
    try:
        yield
    finally:
        package.removeHandler(handler)
        package.setLevel(level)
        job_log.connect()


@contextlib.contextmanager
def crashes_to_stderr() -> Iterator[None]:
    """Log unhandled request errors, which Django only emails to ADMINS by default."""
    if settings.LOGGING or settings.DEBUG:  # With DEBUG, Django already prints them.
        yield
        return
    requests = logging.getLogger("django.request")
    handler = _handler()
    handler.setLevel(logging.ERROR)
    requests.addHandler(handler)
    try:
        yield
    finally:
        requests.removeHandler(handler)


def _handler() -> logging.Handler:
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    return handler
