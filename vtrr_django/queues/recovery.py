"""Take over leases from another process of the same worker."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Sequence
from dataclasses import replace

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import Expiry, LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.execution.logs import Outage, job_label, logger
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.suspects import is_last_attempt
from vtrr_django.execution.threads import RETRY_SECONDS
from vtrr_django.queues.leasing.source import LocalSource
from vtrr_django.queues.queue import Queue
from vtrr_django.worker.channel import Death

STARTUP_SECONDS = 60.0
"""The extra lease time of a job that waits for its own process to load the project."""

_ENDING = "releasing the jobs of a worker process that died"


class QueueRecovery:
    """Works on other processes' leases. If a store is unavailable, they expire as usual."""

    def __init__(self, queues: Sequence[Queue]) -> None:
        self._queues = {queue.name: queue for queue in queues}

    def end_leases(self, death: Death) -> None:
        """Save, release or reclaim the jobs of a dead process."""
        if death.message:
            logger.error("%s", death.message)
        pending, since = list(self._queues.values()), time.monotonic()
        outages = {queue: Outage(_ENDING, {"queue": queue.name}) for queue in pending}
        while pending:
            queue, pause = pending.pop(0), 0.0
            try:
                _end_leases(queue, death)
            except Exception as error:  # noqa: BLE001 - it is repeated until the leases expire
                pause = outages[queue].failed(error)
                if time.monotonic() < since + queue.config.lease_seconds:
                    pending.append(queue)
            time.sleep(min(pause, RETRY_SECONDS))

    def renew(self, renewal: Renewal) -> None:
        """Renew a lease for a frozen process. Only the job's own queue accepts the token."""
        for queue in self._queues.values():
            if queue.config.heartbeat:
                _try_to_renew(queue, renewal, queue.config.lease_seconds)

    def accept_forced_stops(self, prefix: str) -> list[str]:
        """Accept the forced stops of a frozen process's jobs, and return their lease tokens."""
        tokens = []
        for queue in self._queues.values():
            try:
                for token, job_id in queue.engine.leases_with_prefix(prefix).items():
                    if queue.source.answer_forced_stop(job_id, accepted=True):
                        tokens.append(token)
            except Exception as error:  # noqa: BLE001 - the parent asks again
                message = "Could not read the stop requests of queue %s: %s"
                logger.warning(message, queue.name, error, extra={"queue": queue.name})
        return tokens

    def hand_over(self, job: LeasedJob, prefix: str) -> None:
        """Give a lease to the process with this token prefix, which has not started yet."""
        queue = self._queues[job.queue]
        # Another job may kill the whole worker before this one starts, which must not fail it.
        seconds, mark = (
            queue.config.lease_seconds + STARTUP_SECONDS,
            is_last_attempt(job, queue.config),
        )
        _try_to_renew(queue, _transfer(job, prefix), seconds, mark=mark)

    def adopt(self, job: LeasedJob, prefix: str) -> JobSource:
        """Return a source that has only the job from :meth:`hand_over`."""
        return _OneJob(self._queues[job.queue], job, prefix)


def _try_to_renew(queue: Queue, renewal: Renewal, seconds: float, *, mark: bool = False) -> None:
    try:
        queue.source.renew_many([renewal], seconds)
        if mark:
            queue.source.mark_stopping({renewal.new_token or "": renewal.job_id})
    except Exception as error:  # noqa: BLE001 - the lease may last long enough anyway
        message = "Could not renew the lease of job %s: %s"
        logger.warning(message, renewal.job_id, error, extra={"queue": queue.name})


def _transfer(job: LeasedJob, prefix: str) -> Renewal:
    """Return the renewal that both processes make. It doesn't matter which one comes first."""
    token = prefix + hashlib.sha256(job.token.encode()).hexdigest()[:32]
    return Renewal(job_id=job.id, token=job.token, new_token=token, runtime=0.0)


@repeatable()
def _end_leases(queue: Queue, death: Death) -> None:
    outcomes, expiries = [], []
    # The store has the complete list. The process may have died while it was leasing.
    for token, job_id in queue.engine.leases_with_prefix(death.prefix).items():
        if token in death.interrupted and queue.source.fail_forced(token, job_id):
            continue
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
        if reason := reasons[job.job_id]:
            label = job_label(job.job_id, job.task_name, job.partition_key)
            extra = {"queue": queue.name, "job_id": job.job_id, "task_name": job.task_name}
            extra["partition_key"] = job.partition_key
            logger.error("Job %s was interrupted: %s", label, reason, extra=extra)


class _OneJob(LocalSource):
    """A source from which a worker can lease only one job, which another process has leased."""

    def __init__(self, queue: Queue, job: LeasedJob, prefix: str) -> None:
        super().__init__(queue, queue)
        self._jobs, self._renewal = [job], _transfer(job, prefix)

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        if request.outcomes or not self._jobs:
            return super().exchange(replace(request, count=0))
        [renewed] = self.renew_many([self._renewal])
        job = replace(self._jobs[0], token=self._renewal.new_token or "")
        if is_last_attempt(job, self.config):
            self.mark_stopping({job.token: job.id}, stopping=False)
        self._jobs.clear()
        if not renewed:
            return LeaseReply()
        self.queue.recorder.adopt_lease(job, request.worker_id, self.config.lease_seconds)
        return LeaseReply(jobs=[job])
