"""Apply the options that are stored with a job: its expiry and its context."""

from __future__ import annotations

import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

from vtrr_django.domain.context import propagation
from vtrr_django.domain.job import expiry_time
from vtrr_django.domain.job.merging import EXPIRED_OPTION
from vtrr_django.domain.payloads.typed_values import unpack
from vtrr_django.exceptions import JobExpired, JobStopped, Retry, Snooze, is_yield
from vtrr_django.execution.celery_exceptions import is_celery
from vtrr_django.execution.error_text import shortened
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger


def check_expiry(lease: Lease) -> None:
    """Raise JobExpired if the job's deadline has passed.

    An expiry given as a duration counts from a store timestamp, so it uses the store's clock. One
    given as a datetime uses this process's clock, which the project's tests may have changed.
    """
    job = lease.job
    if job.options is None or (deadline := expiry_time(job.options, job.enqueued_at)) is None:
        return
    if job.options.get(EXPIRED_OPTION) is False:
        return
    lease_left = lease.tracker.config.lease_seconds - (time.monotonic() - lease.received_at)
    store_time = job.lease_expires_at - timedelta(seconds=lease_left)
    if deadline <= (datetime.now(UTC) if isinstance(job.options["expires"], str) else store_time):
        raise JobExpired(f"The job expired at {deadline.isoformat(timespec='seconds')}.")


class RestoredContext:
    """Restores a job's ``CONTEXT`` values for one attempt, including the logging of its outcome.

    ``raised`` is the exception that ended the attempt, if any.
    """

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._stack = ExitStack()
        self.raised: BaseException | None = None

    def enter(self) -> None:
        options = self._lease.job.options or {}
        values = unpack(options.get("context", {}), "context") or {}
        for propagator in self._lease.tracker.propagators:
            propagation.enter(self._stack, propagator.restore(values.get(propagator.name)))

    def leave(self) -> None:
        """Exit the ``CONTEXT`` context managers with the job's error. Log any error they raise."""
        error, self.raised = _error_of(self.raised), None
        if isinstance(error, JobStopped) or self._lease.tracker.monitor.should_stop(
            self._lease.job
        ):
            error = None  # A stop is not an error, whatever the job has raised.
        try:
            if error is None:
                self._stack.close()
            else:
                self._stack.__exit__(type(error), error, error.__traceback__)
        except BaseException as raised:  # noqa: BLE001 - it must not lose the job's outcome
            if raised is not error:
                logger.exception(
                    "Could not leave the context of job %s.",
                    label(self._lease.job),
                    extra=self._lease.log_extra,
                )


def _error_of(exc: BaseException | None) -> BaseException | None:
    """Return the job's real error, such as a retry's cause, or None for a snooze or yield."""
    while isinstance(exc, Retry) or is_celery(exc, "Retry"):  # Ours can replace Celery's.
        exc = getattr(exc, "exc", None) or getattr(exc, "__context__", None)
    if exc is None or isinstance(exc, Snooze) or is_yield(exc) or is_celery(exc, "Ignore"):
        return None
    return shortened(exc)
