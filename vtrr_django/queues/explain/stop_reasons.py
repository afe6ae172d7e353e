"""Why a job is still running although it was asked to stop."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from django.utils.translation import gettext

from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.explanation import Reason
from vtrr_django.domain.job.forced_stop import ForcedStop, forced_stop_of
from vtrr_django.domain.job.progress import has_stop_option
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.queues.explain.snapshot import Snapshot

ANSWER_SECONDS: Final = 15.0
"""How much longer than ``RECLAIM_INTERVAL`` a worker may need to answer a forced stop."""


def stopping(snapshot: Snapshot, job: JobInfo) -> Iterator[Reason]:
    """Yield the state of a running job's stop request, if it has one."""
    if stop := forced_stop_of(job):
        code, message, hint = _forced(snapshot, stop)
        hint %= {"worker": stop.worker_id or job.worker_id}
        yield Reason(code=code, message=message, hint=hint, blocking=False)
    elif has_stop_option(load_options(job.payload), job.enqueued_at):
        yield Reason(
            code="stop_requested",
            message=gettext("The job was asked to stop, and is still running."),
            hint=gettext(
                "A job only stops when it checks for the request. If it hangs, force it to stop."
            ),
            blocking=False,
        )


def _forced(snapshot: Snapshot, stop: ForcedStop) -> tuple[str, str, str]:
    """Return the code, message and hint for the worker's answer."""
    forced = "stop_forced", gettext("The job is being forced to stop.")
    failed = "stop_failed", gettext("The job could not be forced to stop.")
    if stop.accepted:
        return *forced, gettext(
            "Worker %(worker)s is ending its process. Its other jobs get up to a minute to finish."
        )
    if stop.accepted is False:
        return *failed, gettext(
            "Worker %(worker)s cannot end a single job. Restart it, and kill it if it waits for "
            "this job. The job fails after its lease has expired."
        )
    waited = (snapshot.now - stop.requested_at).total_seconds()
    if waited < snapshot.queue.config.reclaim_interval + ANSWER_SECONDS:
        return *forced, gettext("Worker %(worker)s should notice the request shortly.")
    return *failed, gettext(
        "Worker %(worker)s has not answered. It may be a remote worker, run an older release, or "
        "be blocked. Restart it, and kill it if it waits for this job. The job fails after its "
        "lease has expired."
    )
