"""Lease jobs, renew leases and report outcomes over HTTP."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from itertools import compress
from typing import Any

from vtrr_django.client.serialization import chunks, dump, dump_list
from vtrr_django.client.transport import Flow, Transport
from vtrr_django.domain.http import protocol as limits
from vtrr_django.domain.http.protocol import outcome_to_json
from vtrr_django.domain.job import LeasedJob, Outcome, Renewal
from vtrr_django.domain.job.progress import MAX_TEXT_LENGTH, Report
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.domain.values import (
    Duration,
    Key,
    check_integer,
    check_seconds,
    check_worker_id,
    storable,
)
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.worker_id import process_worker_id
from vtrr_django.tasks.finish import AsyncFinishMixin, FinishMixin, Leased, renewal
from vtrr_django.tasks.registry import TaskRegistry
from vtrr_django.tasks.task import BaseTask

MIN_POLL_INTERVAL = 1.0
MIN_RATE_PAUSE = 0.005


class RemoteLeases(FinishMixin, AsyncFinishMixin, TaskRegistry, JobSource):
    """The part of ``RemoteQueue`` that implements ``JobSource``.

    If the response to an outcome is lost, the outcome is sent again and the server returns False.
    The worker only counts the job as ``lost`` if its lease could have expired by then.

    Attributes:
        wait: Seconds that :meth:`exchange` long-polls if it has no outcomes to report.
    """

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport.queue_name)
        self.wait = 0.0
        self._transport = transport
        self._worker_id = ""
        self._next_poll_at = 0.0

    def lease(
        self,
        n: int = 1,
        worker_id: Key | None = None,
        *,
        lease_seconds: Duration | None = None,
        wait: Duration = 0.0,
    ) -> list[LeasedJob]:
        """Lease up to ``n`` jobs in fair order. Return an empty list if none can run.

        Args:
            n: The maximum number of jobs, from 1 to 100.
            worker_id: The name shown in the admin and the history. The default names this process.
            lease_seconds: The lease length. The default is the queue's ``visibility_timeout``.
            wait: Seconds to wait for the first job, from 0 to 20. If the server doesn't allow a
                long poll, the client polls until the time is up.

        Raises:
            StoreUnavailable: There was no response. Any jobs that were leased will run again when
                their leases expire.
        """
        return self._transport.run(self._lease(n, worker_id, lease_seconds, wait))

    async def alease(
        self,
        n: int = 1,
        worker_id: Key | None = None,
        *,
        lease_seconds: Duration | None = None,
        wait: Duration = 0.0,
    ) -> list[LeasedJob]:
        """Asynchronous version of :meth:`lease`.

        If you cancel it, any jobs that were just leased will run again when their leases expire.
        """
        return await self._transport.arun(self._lease(n, worker_id, lease_seconds, wait))

    def renew(
        self, job: Leased, *, runtime: Duration | None = None, lease_seconds: Duration | None = None
    ) -> bool:
        """Renew a lease, by default for ``visibility_timeout``. Return False if it was lost."""
        return self._transport.run(self._renew([renewal(job, runtime)], lease_seconds))[0]

    async def arenew(
        self, job: Leased, *, runtime: Duration | None = None, lease_seconds: Duration | None = None
    ) -> bool:
        """Asynchronous version of :meth:`renew`."""
        return (await self._transport.arun(self._renew([renewal(job, runtime)], lease_seconds)))[0]

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """Report outcomes, and return for each whether its lease was still held."""
        return self._transport.run(self._finish(outcomes)).accepted

    async def afinish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """Asynchronous version of :meth:`finish`."""
        return (await self._transport.arun(self._finish(outcomes))).accepted

    # Workers call the following methods. They don't retry, because a worker has its own backoff
    # and must be able to stop promptly.

    def check_access(self) -> None:
        """Raise ConfigurationError if the server rejects the secret or the queue's name."""
        content = dump_list("outcomes", [], claim=None)
        with contextlib.suppress(StoreUnavailable):
            self._transport.run(self._transport.request("finish", content, retry=False)).leased()

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        """Report outcomes and lease more jobs, usually in one HTTP request."""
        self._worker_id, n = request.worker_id, min(request.count, limits.MAX_CLAIMED)
        claim = self._claim(n, request.worker_id, None) if n else None
        if claim and not request.outcomes:
            flow = self._poll(claim, request.capacity)
        else:
            flow = self._finish(request.outcomes, claim, retry=False, slots=request.capacity)
        reply = self._transport.run(flow)
        if reply.wait:  # The worker polls at this time, so it must not sleep longer.
            self._next_poll_at = min(self._next_poll_at, time.monotonic() + reply.wait.seconds)
        return reply

    def renew_many(
        self, renewals: Sequence[Renewal], lease_seconds: Duration | None = None
    ) -> list[bool]:
        """Renew leases, and return for each whether it was still held."""
        return self._transport.run(self._renew(renewals, lease_seconds, retry=False))

    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        """Renew leases, given as job ids by token, and report whether their worker is stopping."""
        renewals = [Renewal(job_id=job_id, token=token) for token, job_id in leases.items()]
        self._transport.run(self._renew(renewals, None, retry=False, stopping=stopping))

    def resolve_job(self, job: LeasedJob) -> BaseTask | None:
        return self.resolve(job.task_name)

    def _register(self, runnable: BaseTask) -> None:
        if runnable.options.atomic:
            raise ValidationError("atomic", "A remote queue cannot run atomic tasks.")
        super()._register(runnable)

    def save_progress(self, reports: Sequence[Report]) -> None:
        """Report the progress of running jobs."""
        items = [
            {"id": job_id, "token": token, "done": done, "total": total, "text": text}
            for job_id, token, _, _, (done, total, raw) in reports
            for text in [storable(raw, MAX_TEXT_LENGTH)]
        ]
        self._transport.run(self._report(items))

    def stop_requests(self, jobs: Sequence[LeasedJob]) -> Mapping[str, datetime]:
        """Return the ``enqueued_at`` of those running jobs that should stop, by id."""
        stop = self._transport.run(self._report([{"id": j.id, "token": j.token} for j in jobs]))
        return {job.id: job.enqueued_at for job in compress(jobs, stop)}

    def _report(self, items: Sequence[dict[str, Any]]) -> Flow[list[bool]]:
        stop: list[bool] = []
        for chunk in chunks(list(map(dump, items)), limits.MAX_RENEWALS):
            content = dump_list("jobs", chunk)
            body = yield from self._transport.request("progress", content, retry=False)
            stop += body.get_list("stop", bool, len(chunk))
        return stop

    def reclaim(self) -> int:
        """Do nothing. The server does all maintenance."""
        return 0

    def archive(self) -> None:
        """Do nothing."""

    def prune(self) -> None:
        """Do nothing."""

    def measure(self, worker_id: str) -> None:
        """Do nothing."""

    def _claim(self, n: int, worker_id: str, lease_seconds: Duration | None) -> dict[str, Any]:
        return {
            "worker_id": worker_id,
            "limit": n,
            "visibility_timeout": self._lease_seconds(lease_seconds),
        }

    def _lease_seconds(self, value: Duration | None) -> float:
        if value is None:
            return self.config.lease_seconds
        return check_seconds(
            value, "lease_seconds", limits.MIN_LEASE_SECONDS, limits.MAX_LEASE_SECONDS
        )

    def _lease(
        self, n: int, worker_id: Key | None, lease_seconds: Duration | None, wait: Duration
    ) -> Flow[list[LeasedJob]]:
        check_integer(n, "n", 1, limits.MAX_CLAIMED)
        wait = check_seconds(wait, "wait", 0, limits.MAX_WAIT)
        name = process_worker_id() if worker_id is None else check_worker_id(worker_id, "worker_id")
        claim = self._claim(n, name, lease_seconds)
        deadline = time.monotonic() + wait
        while True:
            content = dump({**claim, "wait": wait})
            body = yield from self._transport.request("claim", content, idempotent=False, wait=wait)
            reply, remaining = body.leased(), deadline - time.monotonic()
            if reply.jobs or not wait or remaining <= 0:
                return reply.jobs
            # The server responded early because it has too many long polls or is stopping.
            delay = max(body.retry_after(), MIN_POLL_INTERVAL)
            if reply.wait:
                delay = min(delay, max(reply.wait.seconds, MIN_RATE_PAUSE))
            yield min(delay, remaining)
            wait = max(0.0, deadline - time.monotonic()) if delay < remaining else 0.0

    def _poll(self, claim: dict[str, Any], slots: int) -> Flow[LeaseReply]:
        """Claim jobs for a worker. Honor ``retry_after``, but sleep at most ``wait`` per call."""
        wait = self.wait
        delay = self._next_poll_at - time.monotonic()
        if wait and delay > 0:
            yield min(delay, wait)
            if delay > wait:
                return LeaseReply()
        content = dump({**claim, "wait": wait})
        body = yield from self._transport.request(
            "claim", content, retry=False, wait=wait, slots=slots
        )
        if wait:
            self._next_poll_at = time.monotonic() + body.retry_after()
        return body.leased()

    def _finish(
        self, outcomes: Sequence[Outcome], claim: dict[str, Any] | None = None, **options: Any
    ) -> Flow[LeaseReply]:
        """Report outcomes in chunks, and send the claim with the last chunk."""
        items, reply = [dump(outcome_to_json(outcome)) for outcome in outcomes], LeaseReply()
        for chunk in chunks(items, limits.MAX_OUTCOMES):
            last = claim if len(reply.accepted) + len(chunk) == len(items) else None
            content = dump_list("outcomes", chunk, claim=last)
            body = yield from self._transport.request(
                "finish", content, idempotent=not last, **options
            )
            accepted = reply.accepted + body.get_list("done", bool, len(chunk))
            reply = replace(body.leased(), accepted=accepted)
        return reply

    def _renew(
        self,
        renewals: Sequence[Renewal],
        lease_seconds: Duration | None,
        retry: bool = True,
        **extra: Any,
    ) -> Flow[list[bool]]:
        extra["visibility_timeout"] = self._lease_seconds(lease_seconds)
        if self._worker_id:
            extra["worker_id"] = self._worker_id  # Keeps a worker listed as active in long jobs.
        items = [
            dump({"id": item.job_id, "token": item.token, "runtime": item.runtime})
            for item in renewals
        ]
        done: list[bool] = []
        for chunk in chunks(items, limits.MAX_RENEWALS):
            content = dump_list("leases", chunk, **extra)
            body = yield from self._transport.request("renew", content, retry=retry)
            done += body.get_list("done", bool, len(chunk))
        return done
