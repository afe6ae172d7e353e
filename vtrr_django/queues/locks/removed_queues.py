"""Find and free the locks of jobs whose queue is no longer in the settings.

Only an operator frees them, because another release may still run that queue.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Final

from django.db.models import Exists, OuterRef, QuerySet

from vtrr_django.conf import get_settings
from vtrr_django.domain.job.explanation import RelatedJob
from vtrr_django.domain.job.locks import Stage
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.models import Job, LockRequest, WorkerSighting
from vtrr_django.queues.locks import rows
from vtrr_django.queues.locks.granting import CHUNK_SIZE, Granter

IN_USE_SECONDS: Final = 120


def advice(name: str) -> str:
    """Return what to do about a removed queue's locks."""
    return (
        f"Queue {name} is not in the settings. Add it again, or if no other release runs it, free "
        f'its locks with "manage.py vtrr_unlock --queue={name}".'
    )


@dataclass
class RemovedQueues:
    """The queues that have requests in a database, but are not configured to use it."""

    granter: Granter

    @property
    def _requests(self) -> QuerySet[LockRequest]:
        return LockRequest.objects.using(self.granter.store.alias)

    def names(self) -> list[str]:
        """Return those queues. If there are none, this takes one short query."""
        alias, configs = self.granter.store.alias, get_settings().queues
        known = {name for name, config in configs.items() if config.database == alias}
        known |= {"", self.granter.queue.name}
        new, found = known, set[str]()
        while new := self.granter.call(rows.queues_after, list(new)) - known - found:
            found |= new
        return sorted(found)

    def is_in_use(self, name: str) -> bool:
        """Return whether a queue has just had a worker, or has a running job in the database."""
        store = self.granter.store
        now = store.now()
        workers = WorkerSighting.objects.filter(seen_at__gt=now - IN_USE_SECONDS * SECOND)
        signs = workers, Job.objects.filter(lease_expires_at__gt=now)
        return any(
            store.with_retries(one.using(store.alias).filter(queue=name).exists) for one in signs
        )

    def blocking_job(self) -> RelatedJob | None:
        """Return a job of an unused queue that holds a lock for which this queue's jobs wait."""
        waiting = self._requests.filter(
            digest=OuterRef("digest"), stage=int(Stage.WAITING), queue=self.granter.queue.name
        )
        unused = [name for name in self.names() if not self.is_in_use(name)]
        holders = self._requests.filter(Exists(waiting), queue__in=unused, permit__isnull=False)
        found = self.granter.store.with_retries(holders.values_list("queue", "id").first)
        return RelatedJob(*found) if found else None

    def queue_of(self, job_id: str) -> str | None:
        """Return the removed queue that has a request for this job, if there is one."""
        with_job = (one for one in self.names() if self.granter.call(rows.of_jobs, one, [job_id]))
        return next(with_job, None)

    def count(self, name: str) -> int:
        """Return how many of a queue's jobs hold a lock or wait for one."""
        return self.granter.store.with_retries(self._requests.filter(queue=name).count)

    def unlock(self, name: str) -> int:
        """Delete a queue's requests, and return how many jobs of other queues became ready."""
        granter, digests = self.granter, set[str]()
        while ids := granter.call(rows.jobs_after, name, "", CHUNK_SIZE):
            requests = granter.call(rows.of_jobs, name, ids)
            granter.store.transact(partial(rows.delete, requests=requests))
            digests.update(one.digest for one in requests)
        return granter.grant(digests)
