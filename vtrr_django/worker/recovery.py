"""Take over leases from another process of the same worker."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from vtrr_django.domain.job import Expiry, LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.execution.logs import job_label, logger
from vtrr_django.worker.channel import Death


def end_leases(queues: Sequence[Any], death: Death) -> None:
    """Save, release or reclaim the jobs of a dead process, without waiting for their leases."""
    if death.message:
        logger.error("%s", f"{death.message}\n{death.traceback}".strip())
    for queue in queues:
        try:
            _end_leases(queue, death)
        except Exception:  # noqa: BLE001 - the other queues may be available
            logger.exception(
                "Could not release the jobs of a worker process that died. They will be reclaimed "
                "when their leases expire.",
                extra={"queue": queue.name},
            )


def _end_leases(queue: Any, death: Death) -> None:
    outcomes, expiries = [], []
    # The store has the complete list. The process may have died while it was leasing.
    for token, job_id in queue.engine.leases_with_prefix(death.prefix).items():
        reason, runtime = death.interrupted.get(token), death.ended.get(token)
        if reason and queue.config.max_timeouts is None:
            continue  # It can never fail, so its lease must slow down its crashes.
        if reason is not None or (runtime is not None and runtime < 0):
            expiries.append(
                Expiry(job_id=job_id, token=token, reason=reason or "", traceback=death.traceback)
            )
        else:
            kind = OutcomeKind.RELEASE if runtime is None else OutcomeKind.ACK
            outcomes.append(Outcome(kind=kind, job_id=job_id, token=token, runtime=runtime))
    if outcomes:
        queue.finish(outcomes)
    reasons = {expiry.job_id: expiry.reason for expiry in expiries}
    for job in queue.engine.expire(expiries) if expiries else ():
        (logger.error if job.dead else logger.warning)(
            "Job %s %s: %s",
            job_label(job.job_id, job.task_name, job.partition_key),
            "failed" if job.dead else "will run again",
            reasons[job.job_id] or "Its process ended while it was running other jobs too.",
            extra={
                "queue": queue.name,
                "job_id": job.job_id,
                "task_name": job.task_name,
                "partition_key": job.partition_key,
            },
        )


class HandedOver:
    """A queue from which a worker can lease only one job, which another process has leased."""

    def __init__(self, queue: Any, job: LeasedJob, prefix: str) -> None:
        self._queue, self._jobs, self._token = queue, [job], self.token(job, prefix)

    @classmethod
    def among(cls, queues: Sequence[Any], job: LeasedJob, prefix: str) -> Any:
        return cls(next(queue for queue in queues if queue.name == job.queue), job, prefix)

    @staticmethod
    def token(job: LeasedJob, prefix: str) -> str:
        """Return the job's token in its new process."""
        return prefix + hashlib.sha256(job.token.encode()).hexdigest()[:32]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._queue, name)

    def finish_and_lease(
        self, outcomes: Sequence[Outcome], n: int, *, worker_id: str
    ) -> tuple[list[bool], list[LeasedJob]]:
        if outcomes or not self._jobs:
            return self._queue.finish_and_lease(outcomes, 0, worker_id=worker_id)  # type: ignore[no-any-return]
        [job] = self._jobs
        renewal = Renewal(job_id=job.id, token=job.token, new_token=self._token)
        [renewed], self._jobs = self._queue.renew_many([renewal]), []
        if not renewed:
            return [], []
        job = replace(job, token=self._token)
        self._queue.recorder.adopt_lease(job, worker_id, self._queue.config.lease_seconds)
        return [], [job]
