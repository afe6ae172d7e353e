"""The SQL engine. Each operation is a short transaction, followed by partition updates."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import Any

from django.db import Error

from vtrr_django.db import timeouts
from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import (
    Due,
    Expiry,
    JobInfo,
    JobPage,
    LeasedJob,
    NewJob,
    Outcome,
    PartitionStats,
    QueueStats,
    Reclaimed,
    Renewal,
)
from vtrr_django.domain.job.cursor import write_cursor
from vtrr_django.domain.job.locks import Place, Stage
from vtrr_django.domain.job.merging import Change, StoredJob
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.job.stores import DATABASE_STORE, Inventory
from vtrr_django.domain.job.task_pauses import TaskPauses
from vtrr_django.domain.leasing.listener import Listener
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.domain.leasing.steps_turns import Standings
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.engines.base import NO_SHARES, UNSET, Engine, Unset
from vtrr_django.engines.shared.erase import erase_history
from vtrr_django.engines.shared.find import find_job
from vtrr_django.engines.shared.history import EndedJob, Failure, History
from vtrr_django.engines.shared.lookups import update_by_id
from vtrr_django.engines.shared.orphans import inventories
from vtrr_django.engines.sql import holds, idle, inspect, task_pauses, unique
from vtrr_django.engines.sql.arrivals import read_arrivals
from vtrr_django.engines.sql.browse import Browser, queues_with_job
from vtrr_django.engines.sql.cancel import delete_waiting, has_waiting
from vtrr_django.engines.sql.controls import Controls
from vtrr_django.engines.sql.enqueue import Enqueuer
from vtrr_django.engines.sql.erase import erase_partition
from vtrr_django.engines.sql.exchange import Exchange
from vtrr_django.engines.sql.finish import Finisher
from vtrr_django.engines.sql.lease import Leaser
from vtrr_django.engines.sql.lock_calls import LockCalls
from vtrr_django.engines.sql.notify import Notifier, open_listener
from vtrr_django.engines.sql.partition_rows import BY_KEY, PartitionRow
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.queue_lock import QueueLock
from vtrr_django.engines.sql.reclaim import Reclaimer
from vtrr_django.engines.sql.slots import repair_slots
from vtrr_django.engines.sql.standings import advance, read_standings
from vtrr_django.engines.sql.stuck import StuckPartitions, find_stuck
from vtrr_django.exceptions import VTRRError, count_progress
from vtrr_django.models.tables import JOB, LOCK, SCHEDULED

_CHUNK_SIZE = 1000

_PURGE_ROUNDS, _PURGE_PAUSE = 40, 0.005
"""The attempts that a purge makes to delete locked jobs, and the seconds between them."""


class SQLEngine(Engine):
    """One queue in one database."""

    counts_together = True
    store_id = DATABASE_STORE
    set_aside_cursor = write_cursor(State.SCHEDULED.name, task_pauses.OFFSET, 0)

    def __init__(self, name: str, config: QueueConfig) -> None:
        super().__init__(name, config)
        self.store = Store(config.database, timeouts.for_leases(config.lease_seconds))
        self.transaction_alias = config.database
        self._notifier = Notifier(name, self.store, enabled=bool(config.notify))
        self._stuck = stuck = StuckPartitions(name)
        self._partitions = Partitions(
            name, config, self.store, self._notifier, stuck, self._shares_of, self._on_unknown_plans
        )
        self.controls = Controls(name, self.store, self._partitions)
        self._history = History(name, config, self.store, self.changed_batches)
        self.lock_shortcuts = lock_calls = LockCalls(self._partitions)
        self._enqueuer = Enqueuer(name, config, self.store, self._partitions, lock_calls)
        self._leaser = Leaser(name, config, stuck)
        queue_lock = QueueLock(name, self._partitions.outdated_in)
        self._finisher = Finisher(name, config, self._history, stuck, queue_lock)
        self._reclaimer = Reclaimer(name, config, self.store, self._partitions, self._history)
        self._browser = Browser(name, self.store)
        self._exchanger = Exchange(
            self._finisher,
            self._leaser,
            self._partitions,
            self._reclaimer,
            lock_calls,
            self._reclaim_expired,
            self._report_errors,
            self._remember,
        )

    def _shares_of(self, keys: Collection[str]) -> Mapping[str, float]:
        return self.shares_of(keys)  # The queue assigns it after creating the engine.

    def _on_unknown_plans(self, keys: Collection[str]) -> None:
        self.on_unknown_plans(keys)

    def enqueue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        return self._enqueuer.enqueue(jobs, shares)

    def known(self, jobs: Sequence[NewJob]) -> list[str | None]:
        return self._enqueuer.known(jobs)

    def duplicates(self, jobs: Sequence[NewJob]) -> list[str | None]:
        return self._enqueuer.known(jobs, rerun=self.config.rerun_finished_ids)

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        return self._exchanger.run(request)

    def finish_in_transaction(self, outcome: Outcome) -> EndedJob | None:
        """Complete a job in the caller's transaction. Call :meth:`after_commit` once it commits.

        Return None if its lease was lost.
        """
        move = partial(self._finisher.move_to_history, outcomes={0: outcome})
        return self.store.in_cursor(move).get(0)

    def after_commit(self, outcome: Outcome, job: EndedJob) -> None:
        """Update the job's partition, which its own transaction must not lock or wait for."""
        with self._report_errors(done=True):
            if self.config.cost == "runtime":
                self._exchanger.charge(job)
            self._partitions.after_finish({job.partition_key})

    @contextlib.contextmanager
    def _report_errors(self, done: bool) -> Iterator[None]:
        """Pass the block's errors to ``on_left_undone`` if jobs were leased or ended (``done``).

        The caller must learn which jobs it leased or finished, and the next reclaim does the rest.
        Inside the caller's transaction nothing is committed yet, so errors are raised.
        """
        try:
            yield
        except (VTRRError, Error) as error:
            if not done or self.store.in_transaction:
                raise
            self.on_left_undone(error)

    @classmethod
    def open_listener(cls, engines: Sequence[Engine]) -> Listener | None:
        names = [engine.name for engine in engines]
        always = any(engine.config.notify == "always" for engine in engines)
        return open_listener(engines[0].config.database, names, behind_proxy=always)

    @classmethod
    def idle_queues(cls, engines: Sequence[Engine]) -> set[str]:
        names = [engine.name for engine in engines]
        return Store(engines[0].config.database).call(partial(idle.idle_queues, names=names))

    def take_msg_id(self, job_id: str, token: str, msg_id: str, spare: str) -> bool:
        take = partial(unique.take_msg_id, job_id=job_id, token=token, msg_id=msg_id, spare=spare)
        return self.store.transact(partial(take, queue=self.name))

    def read_jobs(self, ids: Sequence[str] = (), msg_ids: Sequence[str] = ()) -> list[StoredJob]:
        return self.store.call(partial(unique.read_jobs, queue=self.name, ids=ids, msg_ids=msg_ids))

    def ids_with_prefix(self, prefix: str) -> list[str]:
        return self.store.call(partial(unique.ids_with_prefix, queue=self.name, prefix=prefix))

    def change_jobs(self, changes: Sequence[Change]) -> list[bool]:
        change = partial(unique.change_jobs, members=self._history.members, changes=changes)
        done = self.store.transact(change)
        with self._report_errors(done=True):
            self._update_partitions({one.job.partition_key for one in changes if one.absorbs})
        return done

    def job_states(self, ids: Sequence[str]) -> dict[str, State]:
        return self.store.call(partial(holds.job_states, queue=self.name, ids=ids))

    def reschedule(self, ids: Sequence[str], delay: float) -> list[str]:
        if not delay:
            return self.make_ready(dict.fromkeys(ids, Place.LAST))
        return self._change(partial(holds.postpone, queue=self.name, ids=ids, delay=delay))

    def make_ready(self, places: Mapping[str, Place]) -> list[str]:
        return self._change(partial(holds.make_ready, partitions=self._partitions, places=places))

    def raise_priorities(self, priorities: Mapping[str, int]) -> list[str]:
        work = partial(holds.raise_priorities, partitions=self._partitions, priorities=priorities)
        return self._change(work)

    def _change(self, work: Callable[[Cursor], list[str]]) -> list[str]:
        """Call ``work`` in the open transaction, without a savepoint, or else in a new one."""
        return self.store.call(work) if self.store.in_transaction else self.store.transact(work)

    def renew(self, renewals: Sequence[Renewal], *, lease_seconds: float) -> list[bool]:
        # A Celery task waits for this renewal before it starts, so it avoids a transaction.
        if len(renewals) == 1 and renewals[0].runtime == 0 and not self.store.in_transaction:
            one = partial(
                self._finisher.renew_one, renewal=renewals[0], lease_seconds=lease_seconds
            )
            if self.store.call(one):
                return [True]
        return self.store.transact(
            lambda cursor: self._finisher.renew(cursor, renewals, lease_seconds)
        )

    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        mark = partial(self._finisher.mark_stopping, leases=leases, stopping=stopping)
        # The worker may be killed while it waits for one job's row, so commit the others first.
        for lock in dict.fromkeys((self.store.dialect.lock_skip, self.store.dialect.lock_wait)):
            self.store.transact(partial(mark, lock=lock))

    def grant_grace(self, seconds: float, gap: float) -> None:
        since = time.monotonic() - gap
        self.store.transact(partial(self._reclaimer.grant_grace, seconds=seconds, since=since))

    def reclaim(self, limit: int = 1000, deadline: float = math.inf) -> list[Reclaimed]:
        self._reclaimer.promote(limit)
        reclaimed = self._reclaim_expired(limit, deadline)
        with count_progress(lambda: len(reclaimed)):
            if keys := self._stuck.doubtful():  # Procedures are off until these locks are free.
                self.store.transact(partial(self._stuck.lock, keys=sorted(keys)))
            self._reclaimer.sweep()
        return reclaimed

    def leases_with_prefix(self, prefix: str) -> dict[str, str]:
        if not prefix:
            return {}
        return self.store.call(partial(self._reclaimer.leases_with_prefix, prefix=prefix))

    def lease_tokens(self, ids: Sequence[str]) -> dict[str, str]:
        return self.store.call(partial(self._finisher.tokens, ids=ids))

    def replace_payload(self, job: JobInfo, payload: str) -> bool:
        replace = partial(self._finisher.replace_payload, job_id=job.id, payload=payload)
        return self.store.transact(replace)

    def standings(self, partition_keys: Collection[str], job: LeasedJob | None = None) -> Standings:
        arrivals = read_arrivals(self.store, self.name)
        self._remember(arrivals.task_pauses)
        return read_standings(self._partitions, self._reclaimer, arrivals, partition_keys, job)

    def advance(self, partition_key: str, amount: float) -> None:
        add = partial(advance, stuck=self._stuck, key=partition_key, amount=amount)
        self.store.transact(add, durable=False)

    def reset_timeouts(self, job_id: str, token: str) -> None:
        update, params = update_by_id(self.store.dialect, self.name, job_id, "timeouts = 0")
        self.store.write(f"{update} AND token = %s", [*params, token])

    def fail_ready(self, job_id: str, reason: str, error_class: str) -> bool:
        failure = Failure(reason, error_class, "")
        job = self.store.transact(lambda cursor: self._finisher.fail_ready(cursor, job_id, failure))
        if job is not None:
            with self._report_errors(done=True):
                self._update_partitions({job.partition_key})
        return job is not None

    def expire(self, expiries: Sequence[Expiry]) -> list[Reclaimed]:
        if not expiries:
            return []
        return self._end_leases(partial(self._reclaimer.expire, expiries=expiries))

    def skip_limits(self) -> None:
        self.controls.skip_limits()

    def skip_delay(self) -> bool:
        held = f"SELECT id FROM {LOCK} WHERE queue = %s AND stage = {Stage.WAITING}"
        where = f"WHERE queue = %s AND state = %s AND scheduled_at < %s AND id NOT IN ({held})"
        params = [self.name, SCHEDULED, task_pauses.OFFSET, self.name]
        [(due,)] = self.store.read(f"SELECT MIN(scheduled_at) FROM {JOB} {where}", params)
        if due is None:
            return False
        wait = max(0, due - self.store.now())
        self.store.write(
            f"UPDATE {JOB} SET scheduled_at = scheduled_at - %s {where}", [wait, *params]
        )
        return True

    def _reclaim_expired(self, limit: int, deadline: float) -> list[Reclaimed]:
        return self._end_leases(partial(self._reclaimer.reclaim, limit=limit, deadline=deadline))

    def _end_leases(self, work: Callable[[Cursor], list[Reclaimed]]) -> list[Reclaimed]:
        reclaimed = self.store.transact(work)
        if reclaimed:
            try:
                with count_progress(lambda: len(reclaimed)):
                    self._update_partitions({job.partition_key for job in reclaimed})
            finally:
                self.on_reclaimed(reclaimed)
        return reclaimed

    def prune_in_chunks(self, chunk: int = 1000) -> Iterator[Mapping[str, int]]:
        while self.store.transact(partial(self._partitions.prune, chunk=chunk)) >= chunk:
            yield {}
        if self.config.cost == "runtime":
            repair_slots(self.store, self.name, self._stuck)
        yield from self._history.prune(chunk, self.batches_keeping_results)

    def _set_paused(
        self, partition_key: str | None, paused: bool, shares: Mapping[str, float]
    ) -> None:
        self.controls.set_paused(partition_key, paused, shares)

    def task_pauses(self) -> TaskPauses:
        return self._remember(self.store.call(partial(task_pauses.read, queue=self.name)))

    def replace_task_pauses(self, old: TaskPauses, new: TaskPauses) -> bool:
        return self.store.transact(partial(task_pauses.replace, queue=self.name, old=old, new=new))

    def set_aside(self, ids: Sequence[str], pauses: TaskPauses) -> list[str]:
        work = partial(task_pauses.set_aside, queue=self.name, ids=ids, pauses=pauses)
        keys = self.store.transact(work)
        self._update_partitions(set(keys.values()))
        return list(keys)

    def restore(self, ids: Sequence[str]) -> list[str]:
        keys = self.store.transact(partial(task_pauses.restore, queue=self.name, ids=ids))
        self._partitions.refresh(keys.values())
        return list(keys)

    def throttle(self, partition_key: str | None, seconds: float) -> None:
        self.controls.throttle(partition_key, seconds)

    def set_partition(
        self,
        partition_key: str,
        *,
        share: float | Unset | None = UNSET,
        limit: int | Unset | None = UNSET,
        shares: Mapping[str, float] = NO_SHARES,
    ) -> None:
        values: dict[str, Any] = {}
        if not isinstance(share, Unset):
            values["share"] = share
        if not isinstance(limit, Unset):
            values["in_flight_limit"] = limit
        assignments = ", ".join(f"{column} = %s" for column in values)
        self.controls.update(partition_key, assignments, list(values.values()), shares)

    def set_rate(self, partition_key: str, rate: Rate | None) -> None:
        self.controls.update(partition_key, "rate = %s", [rate and rate.text])

    def declare(self, plans: Mapping[str, Plan]) -> None:
        self.controls.declare(plans)

    def cancel(self, ids: Sequence[str]) -> list[str]:
        removed: dict[str, str] = {}
        with_locks: list[str] = []
        with count_progress(lambda: len(removed)):
            for chunk in chunked(ids, _CHUNK_SIZE):
                removed |= self._remove(chunk, None, with_locks)
            self._update_partitions(set(removed.values()))
        self.on_removed(with_locks)
        return [job_id for job_id in ids if job_id in removed]

    def purge(self, partition_key: str | None = None) -> int:
        count, keys, rounds = 0, set(), 0
        with count_progress(lambda: count):
            while rounds < _PURGE_ROUNDS:
                removed = self._remove(None, partition_key, [])
                count += len(removed)
                keys |= set(removed.values())
                if not removed:
                    if not has_waiting(self.store, self.name, partition_key):
                        break
                    # A worker has locked the remaining jobs to lease or promote them.
                    rounds += 1
                    time.sleep(_PURGE_PAUSE)
            self._update_partitions(keys)
        return count

    def erase(self, partition_key: str) -> Iterator[Mapping[str, int]]:
        yield from erase_history(self.store, self.name, partition_key)

    def erase_partition(self, partition_key: str) -> None:
        erase_partition(self.store, self.name, partition_key)

    def _remove(
        self, ids: Sequence[str] | None, key: str | None, with_locks: list[str]
    ) -> dict[str, str]:
        members = self._history.members
        return self.store.transact(
            lambda cursor: delete_waiting(
                cursor, members, ids, key, _CHUNK_SIZE, with_locks=with_locks
            )
        )

    def _update_partitions(self, keys: set[str]) -> None:
        if keys:
            self._partitions.refresh(keys)
            self._partitions.end_busy_period()

    def requeue(self, ids: Sequence[str], *, shares: Mapping[str, float] = NO_SHARES) -> list[str]:
        jobs: list[NewJob] = []
        with count_progress(lambda: len(jobs)):
            for chunk in chunked(ids, _CHUNK_SIZE):
                jobs += (requeued := self.store.transact(partial(self._requeue, ids=chunk)))
                self.on_requeued(requeued)
            self._partitions.refresh({job.partition_key for job in jobs}, shares)
        return [job.id for job in jobs]

    def _requeue(self, cursor: Cursor, ids: Sequence[str]) -> list[NewJob]:
        failed = self._history.lock_failed(cursor, ids)
        failed = self._history.reopen(cursor, failed, DATABASE_STORE)
        jobs = self._enqueuer.requeue(cursor, list(failed.values()))
        self._history.delete_failed(cursor, failed)
        return jobs

    def discard(self, ids: Sequence[str]) -> list[str]:
        discarded: set[str] = set()
        with count_progress(lambda: len(discarded)):
            for chunk in chunked(ids, _CHUNK_SIZE):
                discarded |= self.store.transact(partial(self._discard, ids=chunk))
        return [job_id for job_id in ids if job_id in discarded]

    def _discard(self, cursor: Cursor, ids: Sequence[str]) -> set[str]:
        deleted = self._history.discard(cursor, ids)
        return set(deleted) - self.live_ids(deleted)

    def stats(self) -> QueueStats:
        return self._history.add_stats(self.depth())

    def depth(self) -> QueueStats:
        [depth] = inspect.depths(self.store, [self.name])
        self._remember(depth.task_pauses)
        return depth

    def status(self) -> QueueStats:
        status = inspect.status(self.store, self.name)
        self._remember(status.task_pauses)
        return status

    @classmethod
    def depths(cls, engines: Sequence[Engine]) -> list[QueueStats]:
        store = Store(engines[0].config.database)
        depths = inspect.depths(store, [engine.name for engine in engines])
        for engine, depth in zip(engines, depths, strict=True):
            engine._remember(depth.task_pauses)
        return depths

    def due(self, depth: QueueStats) -> Due:
        return self.dues([self], [depth])[0]

    @classmethod
    def dues(cls, engines: Sequence[Engine], depths: Sequence[QueueStats]) -> list[Due]:
        store = Store(engines[0].config.database)
        known = {engine.name: depth for engine, depth in zip(engines, depths, strict=True)}
        dues = inspect.dues(store, {engine.name: engine.config for engine in engines}, known)
        return [dues[engine.name] for engine in engines]

    def is_at_limit(self) -> bool:
        return self._exchanger.is_at_limit()

    def stuck_partitions(self, partition_keys: Sequence[str]) -> list[str]:
        if self.store.dialect.serial or self.store.in_transaction:
            return []
        return self.store.call(partial(find_stuck, queue=self.name, keys=partition_keys))

    def count_waiting(self, partition_keys: Sequence[str], most: int) -> dict[str, int]:
        return inspect.count_waiting(self.store, self.name, partition_keys, most)

    def waiting_share(self) -> float:
        return inspect.waiting_share(self.store, self.name)

    def partitions(
        self, *, partition_key: str | None = None, limit: int = 1000
    ) -> list[PartitionStats]:
        return self.store.with_retries(
            lambda: inspect.partitions(self.store, self.name, self.config, partition_key, limit)
        )

    def paused_partitions(self, partition_keys: Collection[str]) -> set[str]:
        rows = self.store.call(lambda cursor: BY_KEY.rows(cursor, self.name, partition_keys))
        found = (PartitionRow(*row) for row in rows)
        return {one.partition_key for one in found if one.paused}

    def jobs(
        self,
        state: State,
        *,
        partition_key: str | None = None,
        after: str | None = None,
        limit: int = 50,
    ) -> JobPage:
        return self._browser.page(state, partition_key, after, limit)

    def enqueue_times(
        self, state: State, key: str | None, tasks: Collection[str], after: str | None, limit: int
    ) -> tuple[dict[str, datetime | None], str | None]:
        return self._browser.enqueue_times(state, key, tasks, after, limit)

    def jobs_by_id(self, ids: Sequence[str]) -> dict[str, JobInfo]:
        return self._browser.find(ids)

    def find(self, job_id: str) -> JobStatus | None:
        return find_job(self.store, self.name, job_id, self.config.result_ttl)

    @classmethod
    def each_job(cls, engines: Sequence[Engine], job_id: str) -> list[JobInfo | None]:
        store = Store(engines[0].config.database)
        queues = queues_with_job(store, [engine.name for engine in engines], job_id)
        return [engine.job(job_id) if engine.name in queues else None for engine in engines]

    def dead_letters(self, ids: Sequence[str]) -> list[NewJob]:
        return self._history.failed_jobs(ids)

    def live_ids(self, ids: Sequence[str]) -> set[str]:
        return self.store.call(lambda cursor: self._enqueuer.in_use(cursor, "id", ids))

    def inventory(self) -> Inventory:
        return inventories(self.store, [self.name]).get(self.name, Inventory())

    def failed_job_ids(self, partition_key: str) -> list[str]:
        return self._history.failed_job_ids(partition_key)
