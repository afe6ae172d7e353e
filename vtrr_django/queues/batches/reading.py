"""Read batches and their members."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator
from typing import Any

from django.db.models import Count, Exists, Min, OuterRef, Q, QuerySet

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.batch_status import BatchStage, BatchStatus, callback_id
from vtrr_django.engines.shared import other_stores
from vtrr_django.exceptions import Discard, UnknownQueueError
from vtrr_django.models import FailedJob
from vtrr_django.models import batches as states
from vtrr_django.models.batches import REOPENED, Batch, BatchMember
from vtrr_django.queues.batches.callback import PAYLOAD_MARK, callback_queue
from vtrr_django.queues.batches.cancelled_jobs import IS_MARKED
from vtrr_django.queues.enqueuing.base import BaseQueue

PAGE_SIZE = 500

_FIELDS = ("id", "queue", "partition_key", "name", "callback", "run")
_TIMES = ("created_at", "cancel_requested_at", "finished_at")

CALLBACK_FIELDS = ("run", "callback_job", "store")
"""The arguments of :meth:`BatchReader.has_live_callback` after the id."""


def _counts(by_state: Counter[int]) -> dict[str, Any]:
    return {
        "total": by_state.total(),
        "completed": by_state[states.COMPLETED],
        "failed": by_state[states.FAILED],
        "cancelled": by_state[states.CANCELLED],
        "pending": by_state[states.PENDING],
    }


class BatchReader:
    """The batches in one queue's database. Their members may be in other queues."""

    def __init__(self, queue: BaseQueue) -> None:
        self.queue = queue
        self.store = Store(queue.config.database)
        self.batches = Batch.objects.using(self.store.alias)
        self.own = self.batches.filter(queue=queue.name)
        # SQLite only uses the index for both values if each has its own condition on the queue.
        self.own_open = self.batches.filter(
            Q(queue=queue.name, finished_at=None) | Q(queue=queue.name, finished_at=REOPENED)
        )
        self.members = BatchMember.objects.using(self.store.alias)
        self.failed_jobs = FailedJob.objects.using(self.store.alias)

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
        for row in rows:
            row["run"] = row["run"] or 1
            if row["finished_at"] == REOPENED:
                row["finished_at"] = None
        return [BatchStatus(**row, **_counts(counts[row["id"]])) for row in rows]

    def stages(self, batch_id: str, key: str | None = None) -> list[BatchStage]:
        """Return each task's counts in the order of its first member. ``key`` is the tenant."""
        batch = self.own.filter(id=batch_id)
        if not self.read((batch if key is None else batch.filter(partition_key=key)).values("id")):
            return []
        groups = self.members.filter(batch=batch_id).values_list("task_name", "state")
        counts: dict[str, Counter[int]] = defaultdict(Counter)
        for task, state, n, _ in self.read(
            groups.annotate(n=Count("*"), first=Min("id")).order_by("first")
        ):
            counts[task or ""][state] = n
        return [BatchStage(task_name=task, **_counts(counts[task])) for task in counts]

    def find(self, batch_id: str) -> BatchStatus | None:
        """Return one of the queue's batches."""
        return next(iter(self.statuses(self.own.filter(id=batch_id))), None)

    def newest(
        self, key: str | None, before: str | None, limit: int, *, unfinished: bool
    ) -> list[BatchStatus]:
        """Return a page of the queue's batches. See :meth:`Queue.batches`."""
        rows = (self.own_open if unfinished else self.own).order_by("-id")
        if key is not None:
            rows = rows.filter(partition_key=key)
        if before is not None:
            rows = rows.filter(id__lt=before)
        return self.statuses(rows[:limit])

    def keeping_results(self, ids: Collection[str], result_ttl: float) -> set[str]:
        """Return the batches that are unfinished, have finished recently, or may call back."""
        since, keeping = from_microseconds(self.store.now() - round(result_ttl * 1_000_000)), set()
        rows = self.batches.values_list(
            "id", "finished_at", "cancel_requested_at", *CALLBACK_FIELDS
        )
        for page in chunked(list(ids), PAGE_SIZE):
            for batch_id, ended, cancelled, run, stored, store_id in self.read(
                rows.filter(id__in=page)
            ):
                if (
                    not ended
                    or ended > since
                    or self.has_live_callback(batch_id, run, stored, store_id)
                    or (
                        not cancelled
                        and PAYLOAD_MARK in (stored or "")
                        and self._can_reopen(batch_id)
                    )
                ):
                    keeping.add(batch_id)
        return keeping

    def _job_of_member(self) -> QuerySet[FailedJob]:
        return self.failed_jobs.filter(queue=OuterRef("queue"), id=OuterRef("job_id"))

    def _can_reopen(self, batch_id: str) -> bool:
        """Return whether a member could be repaired. A ``Discard`` was meant to be final."""
        discarded = f"{Discard.__module__}.{Discard.__name__}"
        has_job = Exists(self._job_of_member().exclude(IS_MARKED | Q(error_class=discarded)))
        return bool(self.read(self.in_state(batch_id, states.FAILED).filter(has_job)[:1]))

    def were_failures_stops(self, batch_id: str) -> bool:
        """Return whether all of a batch's failed members were stopped or cancelled."""
        is_stop = Exists(self._job_of_member().filter(IS_MARKED))
        return not self.read(self.in_state(batch_id, states.FAILED).exclude(is_stop)[:1])

    def has_lost_callback(self, batch: BatchStatus) -> bool:
        """Return whether a batch has reopened without its callback's arguments."""
        if batch.finished_at or batch.run == 1 or not batch.callback:
            return False
        rows = self.batches.filter(id=batch.id).exclude(callback_job__contains=PAYLOAD_MARK)
        return bool(self.read(rows.values("id")))

    def has_live_callback(
        self, batch_id: str, run: int | None, stored: str | None, store_id: str | None
    ) -> bool:
        """Return whether the callback of a batch's run is waiting or running in any store."""
        if not stored:
            return False
        try:
            engine = self.queue.sibling(callback_queue(stored)).engine
        except UnknownQueueError:
            return False
        return not other_stores.gone(engine, [(callback_id(batch_id, run or 1), store_id)])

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
