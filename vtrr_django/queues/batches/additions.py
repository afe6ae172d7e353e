"""Recognize the calls in ``extend_batch()`` that an earlier attempt of the job has stored.

Calls are equal if they have the same task, tenant, arguments and own ids, and are made in the same
step or item. Each stored call matches one new call, so a job can add identical members.
"""

from __future__ import annotations

import hashlib
import json
from collections import defaultdict, deque
from collections.abc import Sequence

from vtrr_django.db.store import Store
from vtrr_django.domain.context.current_batch import EARLIER_CALLS
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.payloads.payload import hash_arguments
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.steps.scopes import entered_scope


def call_hashes(queue: BaseQueue, jobs: Sequence[NewJob]) -> list[str]:
    """Return a text for each job that the caller is enqueuing now, which equal calls share."""
    scope = entered_scope()
    places = [one.place for one in scope.chain if one.place] if scope else []

    def describe(job: NewJob) -> bytes:
        ids = job.id if job.given_id else None, job.msg_id
        call = queue.name, job.task_name, job.partition_key, hash_arguments(job.payload)
        return json.dumps([places, call, ids]).encode()

    return [hashlib.sha256(describe(job)).hexdigest()[:32] for job in jobs]


class EarlierCalls:
    """Matches one block's calls with those of the job's earlier attempts."""

    def __init__(self, queue: BaseQueue, parent: LeasedJob) -> None:
        self._store, self._parent = Store(queue.config.database), parent
        self._taken: list[tuple[str, str]] = []

    @property
    def _unmatched(self) -> dict[str, deque[str]]:
        """The ids by call. They are read before this attempt adds any, and shared by its blocks."""
        if (calls := EARLIER_CALLS.get(self._parent.token)) is None:
            calls = EARLIER_CALLS.setdefault(self._parent.token, self._read())
        return calls

    def _read(self) -> dict[str, deque[str]]:
        from vtrr_django.models import BatchAddition  # noqa: PLC0415 - the apps may not be ready

        job, calls = self._parent, defaultdict[str, deque[str]](deque)
        rows = BatchAddition.objects.using(self._store.alias).order_by("id")
        rows = rows.filter(batch=job.batch_id, job_id=job.id, queue=job.queue)
        self._store.lock_for_writing()
        for text in self._store.with_retries(lambda: list(rows.values_list("calls", flat=True))):
            for call, job_id in json.loads(text):
                calls[call].append(job_id)
        return calls

    def take(self, calls: Sequence[str]) -> list[str | None]:
        """Return the id that each call returned in an earlier attempt, or None if it is new."""
        unmatched = self._unmatched
        ids = [unmatched[call].popleft() if unmatched.get(call) else None for call in calls]
        self._taken += [(call, job_id) for call, job_id in zip(calls, ids, strict=True) if job_id]
        return ids

    def put_back(self, count: int | None = None) -> None:
        """Undo the last matches, or all of them, because the job may repeat those calls."""
        for _ in range(len(self._taken) if count is None else count):
            call, job_id = self._taken.pop()
            self._unmatched[call].appendleft(job_id)
