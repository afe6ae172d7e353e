"""Adapt ``exchange()`` to the published methods ``lease()``, ``finish_and_lease()``, ``reclaim()``.

Those signatures cannot change, so a custom engine or source gets the rest of a request in context
variables, and attaches the ``Wait`` to its list of jobs.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait, assign_slots
from vtrr_django.domain.settings.config import QueueConfig

Result = tuple[list[bool], list[LeasedJob]]


@dataclass(slots=True)
class Demand:
    """For custom engines: jobs wanted per free slot (``batches``), all slots, and busy slots."""

    batches: tuple[int, ...] = ()
    capacity: int = 0
    busy: int = 0

    def slots(self, n: int) -> list[int]:
        return assign_slots(self.batches, n)

    def unreserved(self, config: QueueConfig) -> int | None:
        return LeaseRequest(capacity=self.capacity).unreserved(config)


PREFIX: ContextVar[str] = ContextVar("vtrr_token_prefix", default="")
RECLAIM_DEADLINE: ContextVar[float] = ContextVar("vtrr_reclaim_deadline", default=math.inf)
DEMAND: ContextVar[Demand] = ContextVar("vtrr_demand", default=Demand())  # noqa: B039 - it has no capacity


@contextmanager
def in_context(request: LeaseRequest) -> Iterator[Demand]:
    """Set ``PREFIX``, ``RECLAIM_DEADLINE`` and ``DEMAND`` from a request, for custom engines."""
    demand = Demand(request.prefetches, request.capacity)
    prefix, deadline = (
        PREFIX.set(request.token_prefix),
        RECLAIM_DEADLINE.set(request.reclaim_deadline),
    )
    outer = DEMAND.set(demand)
    try:
        yield demand
    finally:
        PREFIX.reset(prefix)
        RECLAIM_DEADLINE.reset(deadline)
        DEMAND.reset(outer)


def is_replaced(instance: object, owner: type, name: str) -> bool:
    """Return whether a subclass or a patch has replaced the method that ``owner`` defines."""
    return getattr(getattr(instance, name), "__func__", None) is not vars(owner)[name]


def call_released(request: LeaseRequest, method: Callable[[], Result]) -> LeaseReply:
    """Implement ``exchange()`` by calling an older method, such as ``finish_and_lease()``."""
    with in_context(request) as demand:
        accepted, jobs = method()
    return LeaseReply(accepted, list(jobs), wait_of(jobs), demand.busy)


def call_exchange(
    exchange: Callable[[LeaseRequest], LeaseReply],
    outcomes: Sequence[Outcome],
    n: int,
    worker_id: str,
    seconds: float,
) -> Result:
    """Save ``outcomes`` and lease ``n`` jobs via ``exchange()``, for ``finish_and_lease()``."""
    demand = DEMAND.get()
    context = demand.batches, demand.capacity, PREFIX.get(), RECLAIM_DEADLINE.get()
    reply = exchange(LeaseRequest(outcomes, n, worker_id, seconds, *context))
    if reply.busy_slots:
        demand.busy = reply.busy_slots
    return reply.accepted, with_wait(reply.jobs, reply.wait)


def new_token() -> str:
    """Return a lease token that starts with the current request's ``token_prefix``."""
    return LeaseRequest(token_prefix=PREFIX.get()).new_token()


class _JobsWithWait(list[LeasedJob]):
    wait: Wait


def with_wait(jobs: list[LeasedJob], wait: Wait | None) -> list[LeasedJob]:
    """Return ``jobs`` with the time until a limit lets more start, if any, as ``.wait``."""
    if wait is None:
        return jobs
    limited = _JobsWithWait(jobs)
    limited.wait = wait._replace(seconds=max(0.0, wait.seconds))
    return limited


def wait_of(jobs: list[LeasedJob]) -> Wait | None:
    """Return the wait that :func:`with_wait` has attached to these jobs, if any."""
    return jobs.wait if isinstance(jobs, _JobsWithWait) else None
