"""Read batches and their members."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Any

from django.db.models import Count, QuerySet

from vtrr_django.batches.callback import callback_queue
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.batch_status import BatchStatus
from vtrr_django.engines.shared import other_stores
from vtrr_django.enqueuing.base import BaseQueue
from vtrr_django.exceptions import UnknownQueueError
from vtrr_django.models import batches as states
from vtrr_django.models.batches import Batch, BatchMember

PAGE_SIZE = 500

_FIELDS = ("id", "queue", "partition_key", "name", "callback")
_TIMES = ("created_at", "cancel_requested_at", "finished_at")


class BatchReader:
    """The batches in one queue's database. Their members may be in other queues."""

    def __init__(self, queue: BaseQueue) -> None:
        self.queue = queue
        self.store = Store(queue.config.database)
        self.batches = Batch.objects.using(self.store.alias)
        self.own = self.batches.filter(queue=queue.name)
        self.members = BatchMember.objects.using(self.store.alias)

    def read(self, rows: QuerySet[Any, Any]) -> list[Any]:
        """Run a query."""
        return self.store.with_retries(lambda: list(rows.all()))

    def statuses(self, batches: QuerySet[Batch]) -> list[BatchStatus]:
        """Return batches with their counts. This takes two queries."""
        rows = self.read(batches.values(*_FIELDS, *_TIMES))
        members = self.members.filter(batch__in=[row["id"] for row in rows])
        counts: dict[str, Counter[int]] = defaultdict(Counter)
        for batch, state, n in self.read(
            members.values_list("batch", "state").annotate(n=Count("*"))
        ):
            counts[batch][state] = n
        return [
            BatchStatus(
                total=counts[row["id"]].total(),
                completed=counts[row["id"]][states.COMPLETED],
                failed=counts[row["id"]][states.FAILED],
                cancelled=counts[row["id"]][states.CANCELLED],
                pending=counts[row["id"]][states.PENDING],
                **row,
            )
            for row in rows
        ]

    def find(self, batch_id: str) -> BatchStatus | None:
        """Return one of the queue's batches."""
        return next(iter(self.statuses(self.own.filter(id=batch_id))), None)

    def newest(
        self, key: str | None, before: str | None, limit: int, *, unfinished: bool
    ) -> list[BatchStatus]:
        """Return a page of the queue's batches. See :meth:`Queue.batches`."""
        rows = self.own.order_by("-id")
        if key is not None:
            rows = rows.filter(partition_key=key)
        if unfinished:
            rows = rows.filter(finished_at=None)
        if before is not None:
            rows = rows.filter(id__lt=before)
        return self.statuses(rows[:limit])

    def keeping_results(self, ids: Collection[str], result_ttl: float) -> set[str]:
        """Return the batches that are unfinished, have finished recently, or will call back."""
        since, keeping = from_microseconds(self.store.now() - round(result_ttl * 1_000_000)), set()
        rows = self.batches.values_list("id", "finished_at", "callback_job", "store")
        for page in chunked(list(ids), PAGE_SIZE):
            for batch_id, ended, *callback in self.read(rows.filter(id__in=page)):
                if not ended or ended > since or self.has_live_callback(batch_id, *callback):
                    keeping.add(batch_id)
        return keeping

    def has_live_callback(self, batch_id: str, stored: str | None, store_id: str | None) -> bool:
        """Return whether a finished batch's callback is waiting or running in any store."""
        if not stored:
            return False
        try:
            engine = self.queue.sibling(callback_queue(stored)).engine
        except UnknownQueueError:
            return False
        return not other_stores.gone(engine, [(batch_id, store_id)])

    def failed_members(self, batch_id: str) -> Iterator[BatchMember]:
        """Yield the members that have failed."""
        return chain.from_iterable(self.pages(batch_id, states.FAILED))

    def in_state(self, batch_id: object, state: int) -> QuerySet[BatchMember]:
        """Return a query for a batch's members in one state, in the order of its index."""
        return self.members.filter(batch=batch_id, state=state).order_by("job_id")

    def pages(self, batch_id: str, state: int) -> Iterator[list[BatchMember]]:
        """Yield those members in pages. The caller may change or delete each page."""
        remaining = members = self.in_state(batch_id, state)
        while page := self.read(remaining[:PAGE_SIZE]):
            yield page
            if len(page) < PAGE_SIZE:
                return
            last = page[-1].job_id  # Members in several queues can have the same id.
            seen = [member.queue for member in page if member.job_id == last]
            remaining = members.filter(job_id__gte=last).exclude(job_id=last, queue__in=seen)
