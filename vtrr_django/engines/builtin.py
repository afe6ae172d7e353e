"""The base class of the SQL and Redis engines."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence

from vtrr_django.domain.job import LeasedJob, Outcome, Reclaimed
from vtrr_django.domain.leasing import released
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.engines.base import Engine


class BuiltinEngine(Engine):
    """The base of the SQL and Redis engines. A subclass may override ``lease()`` and the like."""

    limits_rates = has_unique_jobs = merges_jobs = has_batches = resumes_jobs = True

    @abstractmethod
    def _exchange(self, request: LeaseRequest) -> LeaseReply:
        """Save the request's outcomes, and then lease the jobs that it asks for."""

    @abstractmethod
    def _reclaim(self, limit: int, deadline: float) -> list[Reclaimed]:
        """Reclaim up to ``limit`` expired leases, but none after the monotonic ``deadline``."""

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        kind, ours = type(self), BuiltinEngine
        if kind.lease is ours.lease and kind.finish_and_lease is ours.finish_and_lease:
            return self._exchange(request)
        return super().exchange(request)

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        return self.exchange(LeaseRequest(outcomes)).accepted

    def lease(self, n: int, *, worker_id: str, lease_seconds: float) -> list[LeasedJob]:
        return self.finish_and_lease([], n, worker_id=worker_id, lease_seconds=lease_seconds)[1]

    def finish_and_lease(
        self, outcomes: Sequence[Outcome], n: int, *, worker_id: str, lease_seconds: float
    ) -> tuple[list[bool], list[LeasedJob]]:
        return released.call_exchange(self._exchange, outcomes, n, worker_id, lease_seconds)

    def reclaim_before(self, deadline: float) -> list[Reclaimed]:
        if type(self).reclaim is BuiltinEngine.reclaim:
            return self._reclaim(1000, deadline)
        return super().reclaim_before(deadline)

    def reclaim(self, limit: int = 1000) -> list[Reclaimed]:
        return self._reclaim(limit, released.RECLAIM_DEADLINE.get())
