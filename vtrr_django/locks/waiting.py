"""Count the jobs that wait for locks, for estimates, explanations and metrics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from django.db.models import Count, Min, Q, QuerySet

from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.job.locks import Request, Stage
from vtrr_django.domain.job.states import State
from vtrr_django.domain.statistics.estimates import HeldJobs
from vtrr_django.locks import rows
from vtrr_django.locks.granting import Granter
from vtrr_django.models import LockRequest


@dataclass
class WaitingJobs:
    """Reads the waiting requests of one queue."""

    granter: Granter

    def _rows(self, **filters: object) -> QuerySet[LockRequest]:
        requests = LockRequest.objects.using(self.granter.store.alias)
        return requests.filter(stage=int(Stage.WAITING), **filters)

    def count(self) -> int:
        return self.granter.store.with_retries(self._rows(queue=self.granter.queue.name).count)

    def place(self, request: Request) -> int:
        """Return a waiting request's place among those of its lock in all queues, from 1."""
        ahead = Q(due_at__lt=request.due_at) | Q(due_at=request.due_at, seq__lt=request.seq)
        requests = self._rows(digest=request.digest).filter(ahead)
        return self.granter.store.with_retries(requests.count) + 1

    def by_tenant(self, tenants: Iterable[PartitionStats]) -> dict[str, HeldJobs]:
        """Describe the waiting jobs of those tenants that have any."""
        if not (keys := {one.partition_key for one in tenants if one.scheduled}):
            return {}
        requests = self._rows(queue=self.granter.queue.name)
        if len(keys) <= rows.PAGE_SIZE:
            requests = requests.filter(partition_key__in=keys)
        groups = requests.values("partition_key", "digest").annotate(
            jobs=Count("*"), limit=Min("lock_limit"), since=Min("changed_at")
        )
        locks = defaultdict(list)
        for lock in self.granter.store.with_retries(lambda: list(groups.all())):
            locks[lock["partition_key"]].append(lock)
        longest = {
            key: max(locks[key], key=lambda one: one["jobs"] / one["limit"]) for key in locks
        }
        stalled = self._stalled([lock["digest"] for lock in longest.values()])
        return {
            key: HeldJobs(
                jobs=sum(one["jobs"] for one in locks[key]),
                since=min(one["since"] for one in locks[key]),
                rounds=lock["jobs"] / lock["limit"],
                is_stalled=lock["digest"] in stalled,
            )
            for key, lock in longest.items()
        }

    def _stalled(self, digests: list[str]) -> set[str]:
        """Return the locks whose holders all wait for a retry, or are in another queue."""
        queue, locks = self.granter.queue, self.granter.call(rows.of_locks, digests)
        holders = [one for requests in locks.values() for one in requests if one.is_holder]
        own = [one for one in holders if one.queue == queue.name]
        states = queue.engine.job_states([one.id for one in own]) if own else {}
        moving = {one.digest for one in own if states.get(one.id) is not State.SCHEDULED}
        return {one.digest for one in holders} - moving
