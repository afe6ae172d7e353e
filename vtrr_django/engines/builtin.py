"""The base class of the SQL and Redis engines."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence

from vtrr_django.domain.job import LeasedJob, Outcome, Reclaimed
from vtrr_django.domain.leasing import released
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.engines.base import Engine, add_up_pruned


class BuiltinEngine(Engine):
    """The base of the SQL and Redis engines. A subclass may override ``lease()`` and the like."""

    limits_rates = limits_queue = True
    has_unique_jobs = merges_jobs = has_batches = resumes_jobs = has_locks = True

    @abstractmethod
    def _exchange(self, request: LeaseRequest) -> LeaseReply:
        """Save the request's outcomes, and then lease the jobs that it asks for."""

    @abstractmethod
    def _reclaim(self, limit: int, deadline: float) -> list[Reclaimed]:
        """Reclaim up to ``limit`` expired leases, but none after the monotonic ``deadline``."""

    @abstractmethod
    def _prune(self, chunk: int) -> Iterator[Mapping[str, int]]:
        """Prune about ``chunk`` rows at a time, and yield the counts of each chunk."""

    @abstractmethod
    def skip_limits(self) -> None:
        """For tests, end all throttles and fill the tenants' token buckets."""

    @abstractmethod
    def skip_delay(self) -> bool:
        """For tests, move scheduled jobs forward until one is due. Return False if none exist."""

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        calls_lease = request.lease_only and self._is_replaced("lease")
        if calls_lease or self._is_replaced("finish_and_lease"):
            return super().exchange(request)
        return self._exchange(request)

    def _is_replaced(self, name: str) -> bool:
        return released.is_replaced(self, BuiltinEngine, name)

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        # Not self.exchange(), because a subclass's version may call this method.
        return BuiltinEngine.exchange(self, LeaseRequest(outcomes)).accepted

    def lease(self, n: int, *, worker_id: str, lease_seconds: float) -> list[LeasedJob]:
        return self.finish_and_lease([], n, worker_id=worker_id, lease_seconds=lease_seconds)[1]

    def finish_and_lease(
        self, outcomes: Sequence[Outcome], n: int, *, worker_id: str, lease_seconds: float
    ) -> tuple[list[bool], list[LeasedJob]]:
        return released.call_exchange(self._exchange, outcomes, n, worker_id, lease_seconds)

    def reclaim_before(self, deadline: float) -> list[Reclaimed]:
        if self._is_replaced("reclaim"):
            return super().reclaim_before(deadline)
        return self._reclaim(1000, deadline)

    def reclaim(self, limit: int = 1000) -> list[Reclaimed]:
        return self._reclaim(limit, released.RECLAIM_DEADLINE.get())

    def prune_in_chunks(self) -> Iterator[Mapping[str, int]]:
        return super().prune_in_chunks() if self._is_replaced("prune") else self._prune(1000)

    def prune(self, batch: int = 1000) -> dict[str, int]:
        return add_up_pruned(self._prune(batch))
