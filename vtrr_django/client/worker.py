"""The worker for a remote queue."""

from __future__ import annotations

from typing import Any, Final

from django.conf import settings

from vtrr_django.client.leases import RemoteLeases
from vtrr_django.execution.logs import logger
from vtrr_django.worker import Worker, WorkerSummary

DEFAULT_WAIT: Final = 2.0
"""Seconds that an idle worker long-polls. It is well below Docker's stop timeout of 10.

A stopping worker finishes its poll, because cancelling it could strand jobs that were just leased.
"""


class RemoteWorker(Worker):
    """A ``Worker`` that long-polls for ``wait`` seconds, except in burst mode.

    It waits out server outages. If the server rejects the secret or the queue's name at the start
    of a run, it raises ``ConfigurationError``.
    """

    def __init__(self, source: RemoteLeases, *, wait: float, **options: Any) -> None:
        super().__init__([source], **options)
        self._source = source
        self._wait = wait
        if settings.configured and getattr(settings, "VTRR", {}).get("TENANT_SCOPE"):
            logger.warning(
                "TENANT_SCOPE doesn't apply to the jobs of remote queue %s. Enter the scope in "
                "each task, or run the queue with vtrr_worker.",
                source.name,
                extra={"queue": source.name},
            )

    def _run(self, burst: bool) -> WorkerSummary:
        self._source.check_access()
        self._source.wait = 0.0 if burst else self._wait
        return super()._run(burst)
