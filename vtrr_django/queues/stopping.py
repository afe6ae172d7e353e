"""The part of ``Queue`` that cancels waiting jobs and stops running ones."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Literal

from vtrr_django.batches.queue import BatchingQueue
from vtrr_django.core.inspect import checked_key
from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import enumerate_limited
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.progress import Report
from vtrr_django.domain.values import Key
from vtrr_django.exceptions import ValidationError

if TYPE_CHECKING:
    from vtrr_django.core.running_jobs import RunningJobs


class StoppingQueue(BatchingQueue):
    """A queue whose jobs can be cancelled and stopped."""

    def cancel(self, ids: Key | Iterable[Key]) -> list[str]:
        """Delete waiting jobs and return the deleted ids. Running jobs are not affected."""
        cancelled = self.engine.cancel(checked_ids(ids))
        self._finish_changed_batches()
        return cancelled

    def purge(self, partition_key: Key | None = None) -> int:
        """Delete all waiting jobs of the queue, or of one tenant, and return their number."""
        count = self.engine.purge(checked_key(partition_key))
        self._finish_changed_batches()
        return count

    def stop(self, job_id: Key) -> Literal["cancelled", "requested"] | None:
        """Cancel a waiting job, or ask a running one to stop. Return None if it is neither.

        A job that stops fails with ``JobStopped``. If it completes first, it stays completed.

        Raises:
            ValidationError: The id is invalid, or the job is a running task of ``make_fair()``.
        """
        job_id = checks.check_lookup_id(job_id, "job_id")
        if self.cancel(job_id):
            return "cancelled"
        if not self.engine.live_ids([job_id]):
            return None
        if self.holds_for:
            raise ValidationError("job_id", "Celery is running this task. Use Celery's revoke().")
        self._running_jobs().stop(job_id)
        return "requested"

    def stop_requests(self, jobs: Sequence[LeasedJob]) -> Mapping[str, datetime]:
        """Return the ``enqueued_at`` of all jobs that should stop, by id. Workers call this."""
        return self._running_jobs().requests()

    def save_progress(self, reports: Sequence[Report]) -> None:
        """Save the progress of jobs whose leases are still held. Workers call this."""
        self._running_jobs().save_progress(reports)

    def _running_jobs(self) -> RunningJobs:
        from vtrr_django.core.running_jobs import RunningJobs  # noqa: PLC0415 - models

        return RunningJobs(self.engine, self._database())


def checked_ids(ids: object) -> list[str]:
    """Validate one id or several, and return them without repetitions."""
    # Iterating over bytes would yield integers, and those are valid ids.
    text = isinstance(ids, (str, bytes, bytearray, memoryview))
    given = ids if isinstance(ids, Iterable) and not text else [ids]
    checked = [
        checks.check_lookup_id(value, f"ids[{index}]")
        for index, value in enumerate_limited(given, "ids")
    ]
    return list(dict.fromkeys(checked))
