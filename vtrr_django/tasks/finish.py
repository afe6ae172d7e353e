"""The public methods that end a lease, shared by local and remote queues."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Protocol

from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.job.locks import lock_of
from vtrr_django.domain.values import Duration, as_text, check_delay, describe
from vtrr_django.exceptions import JobExpired, JobStopped, ValidationError
from vtrr_django.execution.error_text import describe_exception, given_reason


class Leased(Protocol):
    """Any object with a job's id and its lease token."""

    @property
    def id(self) -> str: ...
    @property
    def token(self) -> str: ...


class FinishMixin(ABC):
    """Provides a method for each kind of outcome."""

    @abstractmethod
    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """Save job outcomes. Return a boolean for each, which is False if its lease was lost."""

    def ack(self, job: Leased, *, runtime: Duration | None = None) -> bool:
        """Mark a leased job as completed. Return False if the lease was lost.

        ``runtime`` is the job's run time in seconds. It defaults to the age of the lease.
        """
        return self.finish([_outcome(OutcomeKind.ACK, job, runtime=runtime)])[0]

    def fail(
        self, job: Leased, reason: str | BaseException, *, runtime: Duration | None = None
    ) -> bool:
        """Mark a leased job as failed, without retrying it. Return False if the lease was lost.

        ``reason`` is a message or an exception. An exception's traceback is stored too.
        """
        return self.finish([_outcome(OutcomeKind.FAIL, job, reason=reason, runtime=runtime)])[0]

    def retry(
        self,
        job: Leased,
        delay: Duration = 0.0,
        *,
        reason: str | BaseException = "",
        runtime: Duration | None = None,
    ) -> bool:
        """Retry a leased job in ``delay`` seconds. Return False if the lease was lost."""
        outcome = _outcome(OutcomeKind.RETRY, job, delay=delay, reason=reason, runtime=runtime)
        return self.finish([outcome])[0]

    def snooze(
        self, job: Leased, delay: Duration = 0.0, *, runtime: Duration | None = None
    ) -> bool:
        """Run a leased job again in ``delay`` seconds without using a retry.

        Return False if the lease was lost.
        """
        return self.finish([_outcome(OutcomeKind.SNOOZE, job, delay=delay, runtime=runtime)])[0]

    def release(self, job: Leased) -> bool:
        """Put a leased job back at its previous position without using a retry.

        Return False if the lease was lost.
        """
        return self.finish([_outcome(OutcomeKind.RELEASE, job)])[0]


class AsyncFinishMixin(ABC):
    """Asynchronous versions of the methods in :class:`FinishMixin`."""

    @abstractmethod
    async def afinish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """Asynchronous version of :meth:`finish`."""

    async def aack(self, job: Leased, *, runtime: Duration | None = None) -> bool:
        """Asynchronous version of :meth:`ack`."""
        return (await self.afinish([_outcome(OutcomeKind.ACK, job, runtime=runtime)]))[0]

    async def afail(
        self, job: Leased, reason: str | BaseException, *, runtime: Duration | None = None
    ) -> bool:
        """Asynchronous version of :meth:`fail`."""
        outcome = _outcome(OutcomeKind.FAIL, job, reason=reason, runtime=runtime)
        return (await self.afinish([outcome]))[0]

    async def aretry(
        self,
        job: Leased,
        delay: Duration = 0.0,
        *,
        reason: str | BaseException = "",
        runtime: Duration | None = None,
    ) -> bool:
        """Asynchronous version of :meth:`retry`."""
        outcome = _outcome(OutcomeKind.RETRY, job, delay=delay, reason=reason, runtime=runtime)
        return (await self.afinish([outcome]))[0]

    async def asnooze(
        self, job: Leased, delay: Duration = 0.0, *, runtime: Duration | None = None
    ) -> bool:
        """Asynchronous version of :meth:`snooze`."""
        outcome = _outcome(OutcomeKind.SNOOZE, job, delay=delay, runtime=runtime)
        return (await self.afinish([outcome]))[0]

    async def arelease(self, job: Leased) -> bool:
        """Asynchronous version of :meth:`release`."""
        return (await self.afinish([_outcome(OutcomeKind.RELEASE, job)]))[0]


def renewal(job: Leased, runtime: Duration | None) -> Renewal:
    """Validate the arguments of ``renew()`` and build the renewal."""
    return Renewal(job_id=_leased_id(job), token=job.token, runtime=_runtime(runtime))


def _leased_id(job: object) -> str:
    job_id = as_text(getattr(job, "id", None))
    if not isinstance(job_id, str) or not isinstance(getattr(job, "token", None), str):
        raise ValidationError(
            "job",
            f"Must be a leased job or an object with its id and token, not {describe(job)}.",
        )
    return job_id


def _runtime(runtime: Duration | None) -> float | None:
    return None if runtime is None else check_delay(runtime, "runtime")


def _outcome(
    kind: OutcomeKind,
    job: Leased,
    *,
    delay: Duration = 0.0,
    reason: str | BaseException = "",
    runtime: Duration | None = None,
) -> Outcome:
    job_id = _leased_id(job)
    delay = check_delay(delay, "delay")
    runtime = _runtime(runtime)
    if isinstance(reason, BaseException):
        details: dict[str, Any] = describe_exception(reason)
        is_early = isinstance(reason, (JobExpired, JobStopped, ValidationError))
        details["before_start"] = is_early and runtime == 0
    else:
        details = {"reason": given_reason(reason)}
    if isinstance(job, LeasedJob):
        details["has_lock"] = lock_of(job.options) is not None
    return Outcome(
        kind=kind, job_id=job_id, token=job.token, delay=delay, runtime=runtime, **details
    )
