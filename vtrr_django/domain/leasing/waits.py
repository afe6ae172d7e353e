"""How a lease reports when a rate limit or throttle lets the next job start."""

from __future__ import annotations

from typing import NamedTuple

from vtrr_django.domain.job import LeasedJob


class Wait(NamedTuple):
    """When to lease again. With ``whole_queue``, not even a new tenant's job can start earlier."""

    seconds: float
    whole_queue: bool = False


class _Limited(list[LeasedJob]):
    """A lease's result must remain a list, because projects and custom engines rely on that."""

    __slots__ = ("wait",)

    wait: Wait


def with_wait(jobs: list[LeasedJob], wait: Wait | None) -> list[LeasedJob]:
    """Attach a wait, if there is one, to a lease's result."""
    if wait is None:
        return jobs
    limited = _Limited(jobs)
    limited.wait = wait._replace(seconds=max(0.0, wait.seconds))
    return limited


def wait_of(jobs: list[LeasedJob]) -> Wait | None:
    """Return the wait of a lease's result, or None if no jobs are known to be rate limited."""
    return jobs.wait if isinstance(jobs, _Limited) else None
