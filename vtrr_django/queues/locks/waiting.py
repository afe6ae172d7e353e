"""Count the jobs that wait for locks, for estimates, explanations and metrics."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from django.db.models import Count, Min, Q, QuerySet

from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.job.locks import Request, Stage
from vtrr_django.domain.job.states import State
from vtrr_django.models import LockRequest
from vtrr_django.queues.locks import rows
from vtrr_django.queues.locks.granting import Granter
from vtrr_django.queues.stats.forecast import HeldJobs
from vtrr_django.queues.stats.reader import StatisticsReader

_CHECKED_LOCKS: Final = 5
"""For how many of a tenant's longest locks an estimate reads the holders."""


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
        for own in locks.values():
            own.sort(key=_rounds, reverse=True)
        longest = [lock["digest"] for own in locks.values() for lock in own[:_CHECKED_LOCKS]]
        found = self.granter.call(rows.of_locks, longest).values()
        holders = [one for requests in found for one in requests if one.is_holder]
        stalled, seconds = self._stalled(holders), self._usual_seconds(holders)
        return {
            key: HeldJobs(
                jobs=sum(lock["jobs"] for lock in own),
                since=min(lock["since"] for lock in own),
                rounds=_rounds(own[0]),
                is_stalled=own[0]["digest"] in stalled,
                usual_seconds=max(_rounds(lock) * seconds.get(lock["digest"], 0) for lock in own),
            )
            for key, own in locks.items()
        }

    def _stalled(self, holders: list[Request]) -> set[str]:
        """Return the locks whose holders all wait for a retry, or are in another queue."""
        queue = self.granter.queue
        own = [one for one in holders if one.queue == queue.name]
        states = queue.engine.job_states([one.id for one in own]) if own else {}
        moving = {one.digest for one in own if states.get(one.id) is not State.SCHEDULED}
        return {one.digest for one in holders} - moving

    def _usual_seconds(self, holders: list[Request]) -> dict[str, float]:
        """Return for each lock the recent run time of its holder's task, among all tenants."""
        queue = self.granter.queue
        ids = {one.digest: one.id for one in holders if one.queue == queue.name}
        if not ids:
            return {}
        jobs = queue.engine.read_jobs(list(ids.values()))
        tasks = StatisticsReader(queue.name, self.granter.store).tasks()
        means = {name: one.runs.total / one.runs.count for name, one in tasks.items() if one.runs}
        by_job = {job.id: means.get(job.task_name, 0.0) for job in jobs}
        return {digest: by_job.get(job_id, 0.0) for digest, job_id in ids.items()}


def _rounds(lock: Mapping[str, Any]) -> float:
    return float(lock["jobs"] / lock["limit"])
