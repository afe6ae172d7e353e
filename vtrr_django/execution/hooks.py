"""Hooks that let a worker's threads manage resources such as database connections."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from vtrr_django.domain.job import LeasedJob
from vtrr_django.execution.logs import job_extra, logger


class WorkerHooks(Protocol):
    """The interface of a worker's ``hooks`` argument. :class:`NoHooks` describes each method."""

    def before_run(self) -> None: ...
    def before_job(self) -> None: ...
    def after_job(self) -> None: ...
    def before_store(self) -> None: ...
    def thread_exit(self) -> None: ...


class NoHooks:
    """Hooks that do nothing. Subclass this and override the ones you need."""

    def before_run(self) -> None:
        """Run first, in the thread that calls ``run()``. An exception stops the worker."""

    def before_job(self) -> None:
        """Run in the job's thread before each job, which ``current_job()`` returns."""

    def after_job(self) -> None:
        """Run in the job's thread after each job, whatever its outcome."""

    def before_store(self) -> None:
        """Run before a thread uses the store after idling, an error or a slow prefetch.

        An exception is treated as an error from the store.
        """

    def thread_exit(self) -> None:
        """Run last in each thread that the worker started."""


def call_hook(hook: Callable[[], None], worker_id: str, job: LeasedJob | None = None) -> None:
    """Call a hook and log any exception."""
    try:
        hook()
    except BaseException:  # noqa: BLE001 - not even SystemExit may stop the thread
        extra = job_extra(job, worker_id) if job is not None else {"worker_id": worker_id}
        logger.exception("Worker hook %r raised an exception.", hook, extra=extra)
