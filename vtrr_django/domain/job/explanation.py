"""The values that ``Queue.explain()`` returns."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

from vtrr_django.domain.job.status import Status


class RelatedJob(NamedTuple):
    """Another job of the same tenant."""

    queue: str
    id: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Reason:
    """One reason why a job is waiting.

    Attributes:
        code: A stable name, such as "tenant_paused".
        message: A sentence that a customer may read. Its wording can change.
        blocking: Whether it keeps the job from starting even at its turn.
        until: When it ends, if that is known.
        jobs: The jobs that this one is waiting for, such as the holders of its lock.
        place: The job's place among those that are waiting for its lock or, for "jobs_ahead",
            among its tenant's ready jobs. The next has 1. It is None if it is unknown, as when
            100 or more of the tenant's jobs come first.
        error_class: The dotted name of the exception that caused a retry.
        error: The start of the error's text. The tenant's view omits it.
        hint: What an operator can check or do. The tenant's view omits it.
    """

    code: str
    message: str
    blocking: bool = True
    until: datetime | None = None
    jobs: tuple[RelatedJob, ...] = ()
    place: int | None = None
    error_class: str = ""
    error: str = ""
    hint: str = ""

    def __str__(self) -> str:
        return self.message


@dataclass(frozen=True, kw_only=True, slots=True)
class Explanation:
    """Why a job is waiting. ``str()`` joins the messages of its reasons.

    Attributes:
        status: "waiting", "running", "completed" or "failed".
        reasons: The blocking reasons, and then the others. A waiting job has at least one.
    """

    status: Status
    reasons: tuple[Reason, ...] = ()

    def __str__(self) -> str:
        return " ".join(map(str, self.reasons))

    @property
    def codes(self) -> list[str]:
        """The codes of the reasons."""
        return [reason.code for reason in self.reasons]

    @property
    def blocked(self) -> bool:
        """Whether the job needs more than its turn."""
        return any(reason.blocking for reason in self.reasons)

    @property
    def earliest_start(self) -> datetime | None:
        """When the last blocking reason ends. It is None if there is none, or an end is unknown."""
        ends = [reason.until for reason in self.reasons if reason.blocking]
        return max(filter(None, ends), default=None) if all(ends) else None


def for_customer(explanation: Explanation) -> Explanation:
    """Remove what may describe other tenants. The wait for a queue's rate shows their usage."""
    reasons = (
        replace(one, error="", hint="", until=None if one.code == "queue_rate" else one.until)
        for one in explanation.reasons
    )
    return replace(explanation, reasons=tuple(reasons))
