"""The ``with`` block of a batch. It collects jobs, and stores them with the batch when it ends."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Self

from asgiref.sync import sync_to_async
from django.db import DEFAULT_DB_ALIAS

from vtrr_django.db.other_transactions import CommitWait, deciding_transactions, unless_rolled_back
from vtrr_django.domain import chunks
from vtrr_django.domain.context.current_batch import OPEN_BATCH
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.context.current_tenant import tenant
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.payloads.payload import load_payload
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.batches.additions import EarlierCalls, call_hashes
from vtrr_django.queues.batches.callback import callback_kwargs, check_supported
from vtrr_django.queues.batches.other_backends import (
    Ended,
    OtherResults,
    call_back,
    runs_immediately,
    watch_other_backends,
)
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.enqueue import (
    failing_duplicates,
    has_other_transactions,
    must_wait,
    waiter_for,
)
from vtrr_django.queues.enqueuing.insertion import Exempt, Insertion, unknown
from vtrr_django.queues.limits.backlog import check_backlog
from vtrr_django.queues.limits.pending import JobIndex
from vtrr_django.queues.limits.unsent import job_records, known_ids
from vtrr_django.steps.blocks import BlockRecord
from vtrr_django.steps.calls import RESUMABLE
from vtrr_django.steps.run import Steps

_Call = tuple[BaseQueue, Sequence[NewJob]]


def _steps_opener() -> Callable[[], Steps] | None:
    """Return what reads the running job's steps, if an earlier run has saved any."""
    job = current_job()
    return RESUMABLE.get(job.token) if job and STEPS_OPTION in (job.options or {}) else None


def _joined(calls: Sequence[_Call]) -> list[_Call]:
    """Join each queue's calls, except where that would reorder a lock's jobs in several queues."""
    groups: list[dict[BaseQueue, list[NewJob]]] = [defaultdict(list)]
    queue_of: dict[str, BaseQueue] = {}
    for queue, jobs in calls:
        names = {lock.name for job in jobs if (lock := stored_lock(job.payload))}
        if any(queue_of.get(name, queue) is not queue for name in names):
            groups.append(defaultdict(list))
            queue_of.clear()
        queue_of |= dict.fromkeys(names, queue)
        groups[-1][queue] += jobs
    return [call for group in groups for call in group.items()]


class BatchBlock:
    """The context manager that ``Queue.batch()`` returns. ``async with`` works too.

    Attributes:
        record: What a resumable job saves about the block.
        on_saved: Functions to call once the jobs are stored.
    """

    def __init__(
        self,
        queue: BaseQueue,
        batch_id: str,
        fields: dict[str, Any] | None,
        parent: LeasedJob | None = None,
        *,
        then: object = None,
    ) -> None:
        self._id = batch_id
        self.record = BlockRecord(str(fields and (fields["partition_key"], fields.get("callback"))))
        self._outside_steps: list[NewJob] = []
        self.is_open = False
        self.left_out: set[str] = set()
        self.others = OtherResults()
        self._outcomes: dict[str, Ended] = {}
        self._then = then
        self.on_saved: list[Callable[[], None]] = []
        self._queue = queue
        self._fields, self._parent = fields, parent  # Without fields, it extends the parent's.
        self._earlier = EarlierCalls(queue, parent) if parent and parent.batch_id else None
        self._new_calls: list[tuple[str, str, CommitWait]] = []
        self._count = self._size = 0
        self._calls: list[tuple[BaseQueue, Sequence[NewJob], CommitWait]] = []
        self._indexes: dict[BaseQueue, JobIndex] = defaultdict(JobIndex)
        self._was_opened = False
        self._stack = ExitStack()

    @property
    def id(self) -> str:
        """The batch's id."""
        return self.record.earlier_id or self._id

    def __enter__(self) -> Self:
        return self._open(opener() if (opener := _steps_opener()) else None)

    def _open(self, steps: Steps | None) -> Self:
        if self._was_opened:
            raise RuntimeError("A batch has one with block. Its members can call extend_batch().")
        self.record.open(steps)
        self._was_opened = True
        if self._fields is not None:
            self._stack.enter_context(tenant(self._fields["partition_key"]))
        watch_other_backends()
        self._stack.callback(OPEN_BATCH.reset, OPEN_BATCH.set(self))
        self.is_open = True
        return self

    def __exit__(self, kind: type[BaseException] | None, *details: object) -> None:
        self._close()
        with self._matching_again(has_raised=kind is not None):
            if kind is None:
                self._save()

    async def __aenter__(self) -> Self:
        return self._open(await sync_to_async(opener)() if (opener := _steps_opener()) else None)

    async def __aexit__(self, kind: type[BaseException] | None, *details: object) -> None:
        self._close()
        with self._matching_again(has_raised=kind is not None):
            if kind is None:
                await sync_to_async(self._save)()

    @contextmanager
    def _matching_again(self, *, has_raised: bool) -> Iterator[None]:
        """Unless the block is stored, let the job's next block match the same earlier calls."""
        is_stored = False
        try:
            yield
            is_stored = not has_raised
        finally:
            if self._earlier is not None and not is_stored:
                self._earlier.put_back()

    def _close(self) -> None:
        self._outcomes = self.others.outcomes()
        self.is_open = False  # An asyncio task may have copied the context.
        self._stack.close()

    def add(self, queue: BaseQueue, jobs: Sequence[NewJob]) -> list[str]:
        """Collect jobs. Return their ids, or those of their duplicates."""
        check_supported(self._queue, queue, "queue")
        if self._earlier is None:
            return self._collect(queue, jobs)
        calls = call_hashes(queue, jobs)
        known = self._earlier.take(calls)
        if not (new := unknown(jobs, known)):
            return list(filter(None, known))
        new_ids, commit = iter(self._collect(queue, new)), self._calls[-1][2]
        ids = [job_id or next(new_ids) for job_id in known]
        for call, job_id, earlier_id in zip(calls, ids, known, strict=True):
            if earlier_id is None:
                self._new_calls.append((call, job_id, commit))
        return ids

    def without_repeats(self, queue: BaseQueue, jobs: Sequence[NewJob]) -> Sequence[NewJob]:
        """Return the jobs that no earlier attempt of the running job has added."""
        if self._earlier is None:
            return jobs
        new = unknown(jobs, self._earlier.take(call_hashes(queue, jobs)))
        self._earlier.put_back(len(jobs) - len(new))
        return new

    def _collect(self, queue: BaseQueue, jobs: Sequence[NewJob]) -> list[str]:
        self._reserve(jobs)
        ids = [job.id for job in jobs]
        if any(job.given_id or job.msg_id is not None for job in jobs):
            queue.engine.lock_for_writing()
            known = known_ids(queue.engine, jobs)
            ids = list(map(str, map(self._indexes[queue].get_or_add, jobs, known)))
        others = deciding_transactions(DEFAULT_DB_ALIAS)
        commit = self._calls[-1][2] if self._calls else None  # A block can have a million calls.
        if commit is None or not commit.is_current(others, DEFAULT_DB_ALIAS):
            commit = CommitWait(others, DEFAULT_DB_ALIAS, lambda: None)
        if not self.record.is_in_step():
            self._outside_steps += jobs
        self._calls.append((queue, jobs, commit))
        return ids

    def _reserve(self, jobs: Sequence[NewJob]) -> None:
        """Apply the limits of one call to the whole block, whose jobs are all kept in memory."""
        count, size = self._count + len(jobs), self._size + sum(len(job.payload) for job in jobs)
        if count > chunks.MAX_ITEMS or (size > chunks.MAX_TOTAL_BYTES and count > 1):
            raise ValidationError(
                "batch",
                f"One block can have {chunks.MAX_ITEMS:,} jobs with {chunks.MAX_TOTAL_BYTES:,} "
                f"bytes of arguments, but this call would make it {count:,} jobs with {size:,} "
                "bytes. Pass ids instead of data, or let a member add jobs with extend_batch().",
            )
        self._count, self._size = count, size

    def _kept_calls(self) -> list[_Call]:
        """Return the calls, except those whose savepoint or transaction was rolled back."""
        return [(queue, jobs) for queue, jobs, commit in self._calls if not commit.is_rolled_back]

    def _is_stored(self) -> bool:
        """Return whether a resumable job has only repeated a block of an earlier run."""
        jobs, self._outside_steps = self._outside_steps, []
        calls = (f"{job.task_name} {job.partition_key} {load_payload(job.payload)}" for job in jobs)
        if self.record.close(calls, has_new_work=self._count > len(jobs) or bool(self._outcomes)):
            return True
        self.on_saved.insert(0, partial(self.record.save, self._id))
        return False

    def _save(self) -> None:
        from vtrr_django.queues.batches import saving  # noqa: PLC0415 - it imports models

        if self._is_stored():
            self._store(self._calls.clear)
            return
        calls = _joined(self._kept_calls())
        for queue in dict(calls):
            check_backlog(
                queue.engine, [job for one, jobs in calls if one is queue for job in jobs]
            )
        insertions = [Insertion(*call, exempt=Exempt.TASK_ENQUEUED) for call in calls]
        self._calls.clear()
        if self._fields is None:
            if self._parent is None and (outer := OPEN_BATCH.get()):  # It is in an immediate task.
                outer.others.results += self.others.results
            new = [(call, job_id) for call, job_id, at in self._new_calls if not at.is_rolled_back]
            work = partial(
                saving.extend, self._queue, self._parent, insertions, self._outcomes, new
            )
        elif not insertions and runs_immediately(self._then):
            # That backend doesn't wait for a commit, and no worker may be running.
            batch = saving.create_finished(self._queue, self.id, self._fields, self._outcomes)
            kwargs = callback_kwargs(self._fields["callback_job"])
            self._store(partial(call_back, self._then, batch, kwargs))
            return
        else:
            work = partial(
                saving.create, self._queue, self.id, self._fields, insertions, self._outcomes
            )
        submit = partial(self._submit, work, insertions)
        if wait_for := waiter_for(self._queue.engine):
            wait_for(partial(failing_duplicates, insertions, submit))
        else:
            submit()

    def _submit(self, work: Callable[..., object], insertions: Sequence[Insertion]) -> None:
        engines = {self._queue.engine, *(one.engine for one in insertions)}
        for one in insertions:
            one.is_delayed = has_other_transactions(one.engine)
        waits = any(must_wait(engine, True) for engine in engines)
        if any(
            one.is_reliable and job_records(one).store.alias == DEFAULT_DB_ALIAS for one in engines
        ):
            work(unsent=True)
            unless_rolled_back(partial(self._store, lambda: None))
        elif waits:
            unless_rolled_back(partial(self._store, partial(failing_duplicates, insertions, work)))
        else:
            self._store(work)

    def _store(self, work: Callable[[], object]) -> None:
        work()
        for callback in self.on_saved:
            callback()
