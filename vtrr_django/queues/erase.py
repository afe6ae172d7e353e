"""Erase a tenant: pause it, delete its data in chunks, and remove the pause if no job is left.

Each step finds its own work, so a call that was interrupted is completed by the next one.

It covers its queues together, because a running job can enqueue in any.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TypeVar

from django.db import Error as DatabaseFailure
from django.db.models import F
from django.db.transaction import TransactionManagementError
from django.http import QueryDict

from vtrr_django.db.deleting import CHUNK_SIZE
from vtrr_django.db.store import Store
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.domain.job.states import State
from vtrr_django.domain.values import Duration, Key
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.running_jobs import RunningJobs
from vtrr_django.exceptions import ValidationError, VTRRError, count_progress
from vtrr_django.models import BulkAction, ScheduleState
from vtrr_django.queues import left_behind
from vtrr_django.queues.batches.finishing import Batches
from vtrr_django.queues.controls import ControlMixin
from vtrr_django.queues.enqueuing.unsent.earlier import import_unsent
from vtrr_django.queues.enqueuing.unsent.removing import remove_all
from vtrr_django.queues.limits.unsent import has_records, job_records, redis_records
from vtrr_django.queues.run_now import end_retry_messages, tokens_of_retry_messages
from vtrr_django.queues.stats.erase import erase_attempts, erase_samples
from vtrr_django.queues.stats.writer import Writer

T = TypeVar("T")

_PASSES = 4
"""How often one call goes through the queues. The last pass must find nothing to delete."""

_MAX_PAUSE = 0.25


class Eraser:
    """One attempt to erase a tenant from some queues.

    A running job can enqueue jobs in any queue. The tenant therefore stays paused in all of them
    until a pass finds nothing, and no job of the tenant was running before or after that pass.

    Args:
        queues: The queues to erase the tenant from.
        partition_key: The tenant.
        timeout: See :meth:`Queue.erase`.
        watched: The queues whose running jobs to wait for too. Nothing is deleted from them.

    Attributes:
        done: Whether the tenant is gone from all of ``queues``.
        errors: The error of each of ``queues`` that failed. The others are still processed.
        running: The ids of the tenant's running jobs, in each queue that has any.
        unfinished: Once done, the watched queues in which the tenant has jobs or open batches.
        unavailable: The watched queues that could not be checked.
    """

    def __init__(
        self,
        queues: Sequence[ControlMixin],
        partition_key: Key,
        timeout: Duration | None = None,
        watched: Iterable[ControlMixin] = (),
    ) -> None:
        self._key = checks.check_partition_key(partition_key, "partition_key", required=True)
        self._deadline = math.inf
        if timeout is not None:
            seconds = checks.check_seconds(timeout, "timeout", 0, checks.MAX_DELAY)
            self._deadline = time.monotonic() + seconds
        for queue in queues:
            _check_caller(Store(queue.config.database), queue.name, self._key)
        self._queues = queues
        self._watched = [queue for queue in watched if queue not in queues]
        self._deleted = {queue: Counter[str]() for queue in queues}
        self._failed: dict[ControlMixin, Exception] = {}
        self.done = False
        self.running: dict[ControlMixin, tuple[str, ...]] = {}
        self.unfinished: list[ControlMixin] = []

    @property
    def errors(self) -> dict[ControlMixin, Exception]:
        return {queue: self._failed[queue] for queue in self._queues if queue in self._failed}

    @property
    def unavailable(self) -> list[ControlMixin]:
        return [queue for queue in self._watched if queue in self._failed]

    def run(self) -> None:
        """Delete the tenant's data, and remove its pauses if nothing is left."""
        for _ in range(_PASSES):
            self._each(self._queues, self._pause)
            if len(self.errors) == len(self._queues):
                return
            self._each(self._watched, self._reclaim)
            was_running, before = self._find_running(), self._total()
            finished = self._delete()
            self.running = self._find_running()
            if self.running or self.errors or not finished:
                return
            if not was_running and self._total() == before and self._finish():
                self.done = True
                self.unfinished = list(self._each(self._watched, self._has_work))
                return

    def result(self, queue: ControlMixin) -> Erasure:
        """Return what was deleted from a queue, or raise its error."""
        deleted = self._deleted[queue]
        if queue in self._failed:
            with count_progress(lambda: deleted.total() - deleted["results"]):
                raise self._failed[queue]
        return Erasure(done=self.done, running=self.running.get(queue, ()), **deleted)

    def _each(
        self, queues: Iterable[ControlMixin], step: Callable[[ControlMixin], T]
    ) -> dict[ControlMixin, T]:
        """Run a step on the queues that haven't failed, and return its results that are true."""
        results = {}
        for queue in queues:
            if queue not in self._failed:
                with self._recording_failure(queue):
                    if result := step(queue):
                        results[queue] = result
        return results

    @contextmanager
    def _recording_failure(self, queue: ControlMixin) -> Iterator[None]:
        try:
            yield
        except (VTRRError, DatabaseFailure) as error:
            self._failed.setdefault(queue, error)

    def _pause(self, queue: ControlMixin) -> None:
        queue.engine.pause(self._key)
        queue.engine.reclaim()  # Jobs of dead workers are not running.

    def _reclaim(self, queue: ControlMixin) -> None:
        if _running(queue.engine, self._key):
            queue.engine.reclaim()

    def _find_running(self) -> dict[ControlMixin, tuple[str, ...]]:
        queues = (*self._queues, *self._watched)
        return self._each(queues, lambda queue: _running(queue.engine, self._key))

    def _total(self) -> int:
        return sum(deleted.total() for deleted in self._deleted.values())

    def _delete(self) -> bool:
        """Make one pass through the queues. Return False if the deadline stopped it."""
        # Cancelling a member could make another queue's batch call back, so all batches go first.
        # They are in the database, even if their queue's Redis is unavailable.
        for queue in self._queues:
            if not self._run(queue, Batches(queue).erase(self._key)):
                return False
        available = [queue for queue in self._queues if queue not in self._failed]
        return all(self._run(queue, _chunks(queue, self._key)) for queue in available)

    def _run(self, queue: ControlMixin, chunks: Iterator[Mapping[str, int]]) -> bool:
        """Run chunks and add up their counts. Return False if the deadline stopped them."""
        store, started = Store(queue.config.database), time.monotonic()
        with self._recording_failure(queue):
            for counts in chunks:
                self._deleted[queue].update(counts)
                if (now := time.monotonic()) >= self._deadline:
                    return False
                if store.dialect.serial:  # SQLite's other writers only poll for the lock.
                    time.sleep(min(now - started, _MAX_PAUSE))
                started = time.monotonic()
        return True

    def _finish(self) -> bool:
        """Delete the tenant's settings and pauses. If a job has just arrived, keep it paused."""
        key = self._key
        if self._each(self._queues, lambda queue: _has_jobs(queue.engine, key)) or self.errors:
            return False
        if self._each(self._queues, lambda queue: not _forget(queue, key)) or self.errors:
            self._each(self._queues, self._pause)
            return False
        return True

    def _has_work(self, queue: ControlMixin) -> bool:
        batches = Batches(queue)
        unfinished = batches.own_open.filter(partition_key=self._key)
        return _has_jobs(queue.engine, self._key) or batches.store.with_retries(unfinished.exists)


def _has_jobs(engine: Engine, key: str) -> bool:
    """Return whether the tenant has unfinished jobs, or had them when Redis lost its data."""
    if any(
        one.ready or one.scheduled or one.leased for one in engine.partitions(partition_key=key)
    ):
        return True
    rows = job_records(engine)
    own = rows.of(key).filter(store=engine.store_id)
    return has_records(engine) and rows.store.with_retries(own.exists)


def _forget(queue: ControlMixin, key: str) -> bool:
    """Delete the tenant's settings and its pause. Return False if a new job prevents that."""
    engine = queue.engine
    engine.erase_partition(key)
    if engine.partitions(partition_key=key) or _has_jobs(engine, key):
        return False
    left_behind.erase_tenant(engine, Store(queue.config.database), key)
    return True


def _check_caller(store: Store, queue: str, key: str) -> None:
    job = current_job()
    if job is not None and (job.queue, job.partition_key) == (queue, key):
        raise ValidationError(
            "partition_key",
            "A job cannot erase its own tenant, because the job itself would remain. Enqueue it "
            'with another partition_key, such as "system".',
        )
    blocks = store.connection.atomic_blocks
    in_test_case = bool(blocks) and getattr(blocks[-1], "_from_testcase", False)
    if store.in_transaction and not in_test_case:
        raise TransactionManagementError(
            f"erase() cannot run inside a transaction on database {store.alias!r}, because its "
            "locks would stop other tenants' jobs. Call it with transaction.on_commit()."
        )


def _chunks(queue: ControlMixin, key: str) -> Iterator[Mapping[str, int]]:
    engine, store = queue.engine, Store(queue.config.database)
    if queue.config.celery_queue:
        for ids in _job_ids(engine, State.LEASED, key):
            if tokens := tokens_of_retry_messages(queue, ids):
                end_retry_messages(queue, tokens)  # The next step deletes these jobs.
                yield {}
    for state in (State.SCHEDULED, State.READY):  # In this order, because jobs become due.
        for ids in _job_ids(engine, state, key):
            yield {"waiting": len(engine.cancel(ids))}
    if has_records(engine):
        import_unsent(queue, partition_key=key)
        yield from ({"waiting": len(ids)} for ids in remove_all(queue, key) if ids)
    if (redis := redis_records(engine)) and redis.verifier.verify().stage:
        engine.on_rebuilding(math.inf)  # An old snapshot may have brought back the tenant's data.
    yield from queue.locks.clear(key)
    yield from engine.erase(key)
    Writer(engine.name, store).record_erasure(key)
    queue.measure()  # Otherwise, this process would drop the tenant's next counts too.
    yield from erase_samples(store, engine.name, key)
    yield from erase_attempts(store, engine)
    yield from RunningJobs(engine, store).erase(key)
    store.with_retries(lambda: _erase_bulk_actions(store, engine.name, key))
    errors = ScheduleState.objects.using(store.alias).filter(
        queue=engine.name, reason__contains=key
    )
    store.with_retries(lambda: errors.update(reason=F("error_class")))


def _running(engine: Engine, key: str) -> tuple[str, ...]:
    running = {job_id for ids in _job_ids(engine, State.LEASED, key) for job_id in ids}
    if (job := current_job()) and job.queue == engine.name:
        running.discard(job.id)  # A job of a watched queue must not wait for itself.
    return tuple(sorted(running))


def _job_ids(engine: Engine, state: State, key: str) -> Iterator[list[str]]:
    after = None
    while True:
        page = engine.jobs(state, partition_key=key, after=after, limit=CHUNK_SIZE)
        if page.jobs:
            yield [job.id for job in page.jobs]
        if (after := page.next) is None:
            return


def _erase_bulk_actions(store: Store, queue: str, key: str) -> None:
    """Delete the admin's actions on lists that were filtered by the tenant or searched for it."""
    actions = BulkAction.objects.using(store.alias)
    for pk, list_query in actions.values_list("pk", "list_query"):
        query = QueryDict(list_query)
        term = query.get("q", "")
        named = key in (query.get("partition"), term, term.strip())
        if named and query.get("queue", queue) == queue:
            actions.filter(pk=pk).delete()
