"""Erase a tenant: pause it, delete its data in chunks, and remove the pause if no job is left.

Each step finds its own work, so a call that was interrupted is completed by the next one.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping

from django.db.models import F
from django.db.transaction import TransactionManagementError
from django.http import QueryDict

from vtrr_django.batches.finishing import Batches
from vtrr_django.db.deleting import CHUNK_SIZE
from vtrr_django.db.store import Store
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.domain.job.states import State
from vtrr_django.domain.values import Duration, Key
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.running_jobs import RunningJobs
from vtrr_django.enqueuing.unsent.earlier import import_unsent
from vtrr_django.enqueuing.unsent.removing import remove_all
from vtrr_django.exceptions import ValidationError, count_progress
from vtrr_django.limits.unsent import has_records, job_records, redis_records
from vtrr_django.models import BulkAction, ScheduleState
from vtrr_django.queues import left_behind
from vtrr_django.queues.inspect import InspectMixin
from vtrr_django.queues.run_now import end_retry_messages, tokens_of_retry_messages
from vtrr_django.stats.erase import erase_attempts, erase_samples

_PASSES = 3
"""How often one call starts over because the tenant's jobs finished or arrived meanwhile."""

_MAX_PAUSE = 0.25


def erase(
    queue: InspectMixin, partition_key: Key, timeout: Duration | None, measure: Callable[[], None]
) -> Erasure:
    """See :meth:`Queue.erase`. ``measure`` saves this process's statistics."""
    key = checks.check_partition_key(partition_key, "partition_key", required=True)
    deadline = math.inf
    if timeout is not None:
        deadline = time.monotonic() + checks.check_seconds(timeout, "timeout", 0, checks.MAX_DELAY)
    engine, store = queue.engine, Store(queue.config.database)
    _check_caller(store, engine.name, key)
    deleted: Counter[str] = Counter()
    with count_progress(lambda: deleted.total() - deleted["results"]):
        for _ in range(_PASSES):
            engine.pause(key)
            engine.reclaim()  # Jobs of dead workers are not running.
            was_running = _running(engine, key)
            finished = _run(_chunks(queue, store, key, measure), store, deleted, deadline)
            if finished and not (was_running or _has_jobs(engine, key)):
                left_behind.erase_tenant(engine, store, key)
                return Erasure(done=True, running=(), **deleted)
            if (running := _running(engine, key)) or not finished:
                break
    return Erasure(done=False, running=running, **deleted)


def _has_jobs(engine: Engine, key: str) -> bool:
    """Return whether the tenant has jobs or settings, or had jobs when Redis lost its data."""
    if engine.partitions(partition_key=key):
        return True
    rows = job_records(engine)
    own = rows.of(key).filter(store=engine.store_id)
    return has_records(engine) and rows.store.with_retries(own.exists)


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


def _run(
    chunks: Iterator[Mapping[str, int]], store: Store, deleted: Counter[str], deadline: float
) -> bool:
    """Run chunks and add up their counts. Return False if the deadline stopped them."""
    started = time.monotonic()
    for counts in chunks:
        deleted.update(counts)
        if (now := time.monotonic()) >= deadline:
            return False
        if store.dialect.serial:  # SQLite's other writers only poll for the lock.
            time.sleep(min(now - started, _MAX_PAUSE))
        started = time.monotonic()
    return True


def _chunks(
    queue: InspectMixin, store: Store, key: str, measure: Callable[[], None]
) -> Iterator[Mapping[str, int]]:
    engine = queue.engine
    yield from Batches(queue).erase(key)  # This comes first, or the batches would call back.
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
    measure()  # Otherwise a later call would save the tenant's key again.
    yield from erase_samples(store, engine.name, key)
    yield from erase_attempts(store, engine)
    yield from RunningJobs(engine, store).erase(key)
    store.with_retries(lambda: _erase_bulk_actions(store, engine.name, key))
    errors = ScheduleState.objects.using(store.alias).filter(
        queue=engine.name, reason__contains=key
    )
    store.with_retries(lambda: errors.update(reason=F("error_class")))


def _running(engine: Engine, key: str) -> tuple[str, ...]:
    return tuple(sorted({job_id for ids in _job_ids(engine, State.LEASED, key) for job_id in ids}))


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
