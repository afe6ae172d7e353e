"""The Redis engine. Each state transition is one atomic Lua script."""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import chain, compress
from typing import Any

from django.db import Error

from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import (
    LEASE_TIMEOUT,
    Due,
    Expiry,
    JobInfo,
    JobPage,
    LeasedJob,
    NewJob,
    OrphanedJobs,
    Outcome,
    PartitionStats,
    QueueStats,
    Reclaimed,
    Renewal,
)
from vtrr_django.domain.job.cursor import write_cursor
from vtrr_django.domain.job.locks import Place
from vtrr_django.domain.job.merging import Change, StoredJob
from vtrr_django.domain.job.receipts import saved_later, with_receipts
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.job.stores import Census, Inventory
from vtrr_django.domain.job.task_pauses import SET_ASIDE_SECONDS, TaskPauses, decode_pauses
from vtrr_django.domain.leasing.listener import Listener
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait
from vtrr_django.domain.leasing.steps_turns import Standings
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import MAX_WAIT, SECOND, Rate
from vtrr_django.engines.base import NO_SHARES, UNSET, Engine, Unset
from vtrr_django.engines.redis import codec, holds, idle, inspect, job_info, unique
from vtrr_django.engines.redis.browse import Browser, Page
from vtrr_django.engines.redis.client import Client, is_fake
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.enqueue import Enqueuer
from vtrr_django.engines.redis.erase import erase_tenant
from vtrr_django.engines.redis.find import Finder
from vtrr_django.engines.redis.orphans import find_orphans
from vtrr_django.engines.redis.outbox import Outbox
from vtrr_django.engines.redis.rates import encode_rate
from vtrr_django.engines.redis.records import RedisRecords
from vtrr_django.engines.redis.records.keeper import Keeper
from vtrr_django.engines.redis.shared_broker import shared_broker_advice
from vtrr_django.engines.shared import losses
from vtrr_django.engines.shared.history import History
from vtrr_django.engines.shared.records import NewPayload
from vtrr_django.exceptions import StoreUnavailable, count_progress

_RECLAIMS_PER_SCRIPT = 100
"""The number of leases that one script reclaims. It promotes up to twice as many due jobs."""

_LEASES_PER_SCRIPT = 200

_CHUNK = 200
"""The number of jobs or partitions per script in other bulk operations."""

_ARCHIVE_LIMIT = 5000

_PURGE_PASSES = 40


class RedisEngine(Engine):
    """One queue in Redis, with its history in the database. ``client`` overrides CACHE and URL."""

    can_lose_jobs = True
    set_aside_cursor = write_cursor(State.SCHEDULED.name, float(SET_ASIDE_SECONDS), "")

    def __init__(self, name: str, config: QueueConfig, client: Client | None = None) -> None:
        super().__init__(name, config)
        if client is None:
            client = config.options.get("CLIENT")  # from VTRRQueue
        self.commands = Commands(name, config, client)
        self.commands.memory_advice = self.memory_advice
        self.store_id = self.commands.store_id
        self.is_fake = is_fake(self.commands.client)
        self.store = Store(config.database, slow())
        self._history = History(name, config, self.store, self.changed_batches)
        self.records = records = RedisRecords(self.commands, config)
        self._keeper = Keeper(self, self.commands, records)
        self._outbox = Outbox(self.commands, self._history, self.store, records, self._recount)
        self._enqueuer = Enqueuer(self.commands, self._outbox, rerun=config.rerun_finished_ids)
        self._browser = Browser(self.commands)
        self._finder = Finder(self.commands, self._outbox, self.store, config.result_ttl)
        self._clock_offset = math.inf  # Redis's time minus time.monotonic(), once it is known.

    def enqueue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        if not (self.config.reliable_enqueue and jobs) or jobs[0].receipt:
            return self._enqueuer.enqueue(jobs, shares)
        jobs = list(map(saved_later, with_receipts(jobs)))
        ids = self._enqueuer.enqueue(jobs, shares)
        self.records.receipts.save_pushed(jobs, ids)
        return ids

    def verify(self) -> None:
        self.records.verifier.verify_unless_down()

    def save_settings(self) -> None:
        if self.commands.ownership is not None:
            self.commands.ownership.renew()
        self._keeper.save_settings()

    def finish_enqueues(self) -> None:
        self._enqueuer.bulk.recover()

    def known(self, jobs: Sequence[NewJob]) -> list[str | None]:
        return self._enqueuer.known(jobs)

    def duplicates(self, jobs: Sequence[NewJob]) -> list[str | None]:
        return self._enqueuer.known(jobs, rerun=self.config.rerun_finished_ids)

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        done: list[bool] = []
        outcomes, n = request.outcomes, request.count
        while len(outcomes) > _CHUNK:
            done += self._run_lease_script(request, outcomes[:_CHUNK], 0).accepted
            outcomes = outcomes[_CHUNK:]
        first = min(n, _LEASES_PER_SCRIPT)
        reply = self._run_lease_script(request, outcomes, first)
        done += reply.accepted
        if not reply.jobs and reply.wait and not reply.wait.seconds:  # New limits may allow jobs.
            with self._report_errors():
                reply = self._run_lease_script(request, [], first)
        while 0 < len(jobs := reply.jobs) < n and len(jobs) % _LEASES_PER_SCRIPT == 0:
            try:
                more = self._run_lease_script(request, [], min(n - len(jobs), _LEASES_PER_SCRIPT))
            except StoreUnavailable:  # The jobs leased so far must still be returned.
                break
            if not more.jobs:
                break
            reply = replace(more, jobs=jobs + more.jobs)
        reply.accepted = done
        return reply

    def _run_lease_script(
        self, request: LeaseRequest, outcomes: Sequence[Outcome], n: int
    ) -> LeaseReply:
        if not outcomes and not n:
            return LeaseReply()
        args = [value for outcome in outcomes for value in codec.encode_outcome(outcome)]
        lease = n, request.lease_seconds, request.new_token() + "-" if n else "", request.worker_id
        reclaim = _RECLAIMS_PER_SCRIPT, self._redis_time(request.reclaim_deadline)
        slots = codec.encode_slots(request, n, self.config)
        values = self._keeper.lease(
            request, len(outcomes), *lease, *reclaim, slots, int(request.checks_database), *args
        )
        done, now, leased, reclaimed, busy, needs_check, pauses, must_save, *limited = values
        self._clock_offset = int(now) / SECOND - time.monotonic()
        reply = LeaseReply([flag == "1" for flag in codec.text(done)], busy_slots=int(busy or 0))
        reply.needs_database_check = bool(needs_check)
        if n:
            self._remember(decode_pauses(codec.text(pauses)))
        if reclaimed:
            self.on_reclaimed(codec.decode_reclaimed(reclaimed))
        expires = int(now) + round(request.lease_seconds * 1_000_000)
        if leased:
            reply.jobs, failures = codec.decode_leased(self.name, leased, expires)
            if failures:
                self.finish(failures)
        if limited:
            again_at, holder, unknown = limited
            wait = min(max(0, int(again_at) - int(now)), MAX_WAIT) / SECOND
            reply.wait = Wait(wait, bool(holder), is_roll_call=codec.text(holder) == "quiet")
            if unknown:
                with self._report_errors():
                    self.on_unknown_plans(list(map(codec.text, unknown)))
        if must_save:
            self._keeper.save_exchange(outcomes, reply, expires)
        return reply

    @contextmanager
    def _report_errors(self) -> Iterator[None]:
        """Pass StoreUnavailable to ``on_left_undone``, so that work already done is returned."""
        try:
            yield
        except StoreUnavailable as error:
            self.on_left_undone(error)

    @classmethod
    def open_listener(cls, engines: Sequence[Engine]) -> Listener | None:
        queues = _commands_of(engines)
        return queues[0].subscribe({queue.keys["queue"]: queue.queue for queue in queues})

    @classmethod
    def idle_queues(cls, engines: Sequence[Engine]) -> set[str]:
        return idle.idle_queues(_commands_of(engines))

    @classmethod
    def queues_without_held(cls, engines: Sequence[Engine]) -> set[str]:
        return idle.queues_without_held(_commands_of(engines))

    @classmethod
    def queues_without_records(cls, engines: Sequence[Engine]) -> set[str]:
        on = [engine for engine in engines if engine.config.reliable_enqueue]
        off = {engine.name for engine in engines if engine not in on}
        return off | (idle.intact_and_empty(_commands_of(on)) if on else set())

    @classmethod
    def archived_queues(cls, engines: Sequence[Engine]) -> set[str]:
        return idle.archived_queues(_commands_of(engines))

    def request_database_check(self, requested: bool) -> None:
        self.commands.run("database_flag", int(requested))

    def take_msg_id(self, job_id: str, token: str, msg_id: str, spare: str) -> bool:
        return bool(int(self.commands.run("take_msg_id", job_id, token, msg_id, spare)))

    def read_jobs(self, ids: Sequence[str] = (), msg_ids: Sequence[str] = ()) -> list[StoredJob]:
        return unique.read_jobs(self.commands, ids, msg_ids)

    def change_jobs(self, changes: Sequence[Change]) -> list[bool]:
        done = unique.change_jobs(self.commands, self._history.members, changes)
        self.records.receipts.save_payloads(
            [
                NewPayload(one.job.id, one.payload, one.job.enqueued_at)
                for one in compress(changes, done)
                if one.payload != one.job.payload
            ]
        )
        return done

    def job_states(self, ids: Sequence[str]) -> dict[str, State]:
        return holds.job_states(self.commands, ids)

    def reschedule(self, ids: Sequence[str], delay: float) -> list[str]:
        if not delay:
            ready = self.make_ready(dict.fromkeys(ids, Place.LAST))
            self.records.receipts.end_delays(ready)
            return ready
        return holds.postpone(self.commands, ids, delay)

    def make_ready(self, places: Mapping[str, Place]) -> list[str]:
        return holds.make_ready(self.commands, places)

    def raise_priorities(self, priorities: Mapping[str, int]) -> list[str]:
        holds.raise_priorities(self.commands, priorities)
        return list(priorities)

    def held_ids(self, sample: int | None = None) -> list[str]:
        return holds.held_ids(self.commands, sample)

    def held_jobs(self, ids: Sequence[str]) -> list[JobInfo]:
        return holds.held_jobs(self.commands, ids)

    def renew(self, renewals: Sequence[Renewal], *, lease_seconds: float) -> list[bool]:
        done: list[bool] = []
        for chunk in chunked(renewals, _CHUNK):
            args: list[Any] = []
            for renewal in chunk:
                runtime = "" if renewal.runtime is None else repr(float(renewal.runtime))
                count = "" if renewal.delivery_count is None else renewal.delivery_count
                args += [renewal.job_id, renewal.token, runtime, count, renewal.new_token or ""]
            flags, expires = self.commands.run("renew", lease_seconds, *args)
            done += (renewed := [flag == "1" for flag in codec.text(flags)])
            if expires:
                self._keeper.save_renewals(list(compress(chunk, renewed)), expires)
        return done

    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        for chunk in chunked(list(leases.items()), _CHUNK):
            self.commands.run("mark_stopping", int(stopping), *chain.from_iterable(chunk))

    def grant_grace(self, seconds: float, gap: float) -> None:
        since = time.monotonic() - gap
        whole, microseconds = self.commands.call("TIME")
        now = whole + microseconds / SECOND
        self._clock_offset = now - time.monotonic()
        expiries, offset, read = (since + self._clock_offset, now + seconds), 0, _CHUNK
        while read == _CHUNK:
            read, skipped = map(int, self.commands.run("grant_grace", *expiries, offset, _CHUNK))
            offset += skipped

    def _redis_time(self, deadline: float) -> float | str:
        """Convert a ``time.monotonic()`` deadline to Redis's clock. Return "" if there is none."""
        deadline += self._clock_offset
        return deadline if deadline < math.inf else ""

    def reclaim(self, limit: int = 1000, deadline: float = math.inf) -> list[Reclaimed]:
        self.finish_enqueues()
        self._adopt()
        reclaimed: list[Reclaimed] = []
        with count_progress(lambda: len(reclaimed)):
            for start in range(0, limit, _RECLAIMS_PER_SCRIPT):
                count = min(_RECLAIMS_PER_SCRIPT, limit - start)
                promoted, reply, now = self.commands.run(
                    "reclaim", count, self._redis_time(deadline)
                )
                self._clock_offset = int(now) / SECOND - time.monotonic()
                reclaimed += (found := codec.decode_reclaimed(reply))
                if found:
                    self.on_reclaimed(found)
                if int(promoted) < count and len(found) < count:
                    break
        return reclaimed

    def leases_with_prefix(self, prefix: str) -> dict[str, str]:
        tokens = inspect.read_hash(self.commands, "lease") if prefix else {}
        return {token: job_id for job_id, token in tokens.items() if token.startswith(prefix)}

    def lease_tokens(self, ids: Sequence[str]) -> dict[str, str]:
        tokens = self.commands.call("HMGET", self.commands.keys["lease"], *ids) if ids else ()
        return {key: codec.text(token) for key, token in zip(ids, tokens, strict=True) if token}

    def replace_payload(self, job: JobInfo, payload: str) -> bool:
        task = codec.task_json(job.task_name, payload)
        if not int(self.commands.run("replace_task", job.id, task)):
            return False
        self.records.receipts.save_payloads([NewPayload(job.id, payload, job.enqueued_at)])
        return True

    def standings(self, partition_keys: Collection[str], job: LeasedJob | None = None) -> Standings:
        standings, pauses = inspect.standings(self.commands, partition_keys, job)
        self._remember(pauses)
        return standings

    def advance(self, partition_key: str, amount: float) -> None:
        self.commands.run("advance", partition_key, repr(amount))

    def reset_timeouts(self, job_id: str, token: str) -> None:
        self.commands.run("reset_timeouts", job_id, token)

    def fail_ready(self, job_id: str, reason: str, error_class: str) -> bool:
        return bool(self.commands.run("fail_ready", job_id, reason, error_class))

    def expire(self, expiries: Sequence[Expiry]) -> list[Reclaimed]:
        reclaimed: list[Reclaimed] = []
        with count_progress(lambda: len(reclaimed)):
            for chunk in chunked(expiries, _RECLAIMS_PER_SCRIPT):
                args: list[str] = []
                for expiry in chunk:
                    args += [expiry.job_id, expiry.token, expiry.reason, expiry.traceback]
                reply = self.commands.run("expire", LEASE_TIMEOUT, *args)
                reclaimed += (found := codec.decode_reclaimed(reply))
                if found:
                    self.on_reclaimed(found)
        return reclaimed

    def _adopt(self) -> None:
        """Import jobs written by vtrr-queue, so that they are counted and listed.

        Doing this once at startup is not enough, because old producers can still be running.
        """
        offset = 0
        while True:
            scanned, remaining = map(int, self.commands.run("adopt_vtrr_queue", offset, _CHUNK))
            if not scanned:
                return
            offset += remaining

    def archive(self, limit: int = _ARCHIVE_LIMIT) -> int:
        return self._outbox.archive(limit)

    def prune_in_chunks(self, chunk: int = 1000) -> Iterator[Mapping[str, int]]:
        for keys in chunked(list(inspect.read_hash(self.commands, "partition")), _CHUNK):
            self.commands.run("prune_partitions", *keys)
            yield {}
        self._outbox.archive(_ARCHIVE_LIMIT)
        while self._outbox.expire_ids():
            yield {}
        yield from self._history.prune(chunk, self.batches_keeping_results)

    def _set_paused(
        self, partition_key: str | None, paused: bool, shares: Mapping[str, float]
    ) -> None:
        flag = "1" if paused else "0"
        if partition_key is None:
            self._keeper.change_setting(None, "pause", flag)
        else:
            declared = _setting(shares.get(partition_key, UNSET))
            args = partition_key, "", "", flag, declared
            self._keeper.change_setting(partition_key, "set_partition", *args)

    def set_partition(
        self,
        partition_key: str,
        *,
        share: float | Unset | None = UNSET,
        limit: int | Unset | None = UNSET,
        shares: Mapping[str, float] = NO_SHARES,
    ) -> None:
        declared = _setting(shares.get(partition_key, UNSET))
        args = partition_key, _setting(share), _setting(limit), "", declared
        self._keeper.change_setting(partition_key, "set_partition", *args)

    def task_pauses(self) -> TaskPauses:
        state = inspect.read_hash(self.commands, "state", "task_pauses")
        return self._remember(decode_pauses(state.get("task_pauses")))

    def replace_task_pauses(self, old: TaskPauses, new: TaskPauses) -> bool:
        return bool(self._keeper.change_setting(None, "task_pauses", old.encode(), new.encode()))

    def set_aside(self, ids: Sequence[str], pauses: TaskPauses) -> list[str]:
        replies = [
            self.commands.run("set_aside", pauses.encode(), SET_ASIDE_SECONDS, *chunk)
            for chunk in chunked(ids, _CHUNK)
        ]
        return list(map(codec.text, chain(*replies)))

    def restore(self, ids: Sequence[str]) -> list[str]:
        replies = [
            self.commands.run("restore", SET_ASIDE_SECONDS, *chunk)
            for chunk in chunked(ids, _CHUNK)
        ]
        return list(map(codec.text, chain(*replies)))

    def set_rate(self, partition_key: str, rate: Rate | None) -> None:
        args = "rate", partition_key, encode_rate(rate), ""
        self._keeper.change_setting(partition_key, "set_limits", *args)

    def declare(self, plans: Mapping[str, Plan]) -> None:
        for keys in chunked(list(plans), _CHUNK):
            rows = [
                (key, encode_rate(plans[key].rate, "-"), plans[key].limit or "") for key in keys
            ]
            self.commands.run("set_limits", "plan", *chain.from_iterable(rows))

    def throttle(self, partition_key: str | None, seconds: float) -> None:
        length = round(seconds * SECOND)
        if partition_key is None:
            self.commands.run("throttle", length)
        else:
            self.commands.run("set_limits", "throttle", partition_key, length, "")

    def skip_limits(self) -> None:
        self.commands.run("skip_limits")

    def skip_delay(self) -> bool:
        return bool(self.commands.run("skip_delay", SET_ASIDE_SECONDS))

    def cancel(self, ids: Sequence[str]) -> list[str]:
        with_locks: list[str] = []
        removed: set[str] = set()
        with count_progress(lambda: len(removed)), self.records.receipts.removing(bool(ids)):
            for chunk in chunked(ids, _CHUNK):
                deleted, members, locked = self.commands.run("cancel", *chunk)
                removed.update(map(codec.text, deleted))
                with_locks += map(codec.text, locked)
                if members := list(map(codec.text, members)):
                    self.store.transact(partial(self._history.members.remove, ids=members))
        self.on_removed(with_locks)
        return [job_id for job_id in ids if job_id in removed]

    def purge(self, partition_key: str | None = None) -> int:
        scope = ("0", "") if partition_key is None else ("1", partition_key)
        self._adopt()
        count = 0
        # Repeat, because jobs can move between scheduled and ready during a pass.
        with count_progress(lambda: count), self.records.receipts.removing():
            for _ in range(_PURGE_PASSES):
                before = count
                for removed in self._purge_scheduled(scope):
                    count += removed
                while removed := int(self.commands.run("purge", *scope, _CHUNK)):
                    count += removed
                if count == before:
                    break
        if count:
            self._recount()
        return count

    def erase(self, partition_key: str) -> Iterator[Mapping[str, int]]:
        yield from erase_tenant(self.commands, self._outbox, self.store, partition_key)

    def erase_partition(self, partition_key: str) -> None:
        self._keeper.change_setting(partition_key, "erase_partition", partition_key)

    def _purge_scheduled(self, scope: tuple[str, str]) -> Iterator[int]:
        offset = 0
        while True:
            scanned, removed = map(
                int, self.commands.run("purge_scheduled", *scope, offset, _CHUNK)
            )
            if not scanned:
                return
            yield removed
            offset += scanned - removed

    def requeue(self, ids: Sequence[str], *, shares: Mapping[str, float] = NO_SHARES) -> list[str]:
        requeued: list[str] = []
        store = partial(self._store_requeued, shares=shares)
        with count_progress(lambda: len(requeued)):
            for chunk in chunked(ids, _CHUNK):
                jobs = self._outbox.requeue(chunk, store)
                requeued += [job.id for job in jobs]
                self.on_requeued(jobs)
        return requeued

    def _store_requeued(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[NewJob]:
        if not self.config.reliable_enqueue:
            return self._enqueuer.requeue(jobs, shares)
        stored = self._enqueuer.requeue(list(map(saved_later, with_receipts(jobs))), shares)
        self.records.receipts.save_pushed([job._replace(delay=None) for job in stored])
        return stored

    def discard(self, ids: Sequence[str]) -> list[str]:
        removed: set[str] = set()
        with count_progress(lambda: len(removed)):
            for chunk in chunked(ids, _CHUNK):
                removed |= set(self._outbox.discard(chunk))
        return [job_id for job_id in ids if job_id in removed]

    def stats(self) -> QueueStats:
        self._adopt()
        self._outbox.archive(_ARCHIVE_LIMIT)
        stats = inspect.depth(self.commands, count_ended=True)
        if self.config.completed_retention == 0:
            stats = replace(stats, completed=0)
        return self._history.add_stats(stats)

    def depth(self) -> QueueStats:
        self._adopt()
        return self._depth()

    def _depth(self) -> QueueStats:
        depth = inspect.depth(self.commands)
        self._remember(depth.task_pauses)
        return depth

    def due(self, depth: QueueStats) -> Due:
        return inspect.due(self.commands, depth)

    @classmethod
    def strays(cls, engines: Sequence[Engine]) -> list[OrphanedJobs]:
        return find_orphans(_commands_of(engines))

    def replication_problem(self) -> str:
        return self.commands.replication_problem()

    def memory_use(self) -> float:
        return self.commands.memory_use()

    def evicts_keys(self) -> bool:
        return self.commands.evicts_keys()

    def memory_advice(self) -> str:
        return shared_broker_advice(self, self.commands.client)

    def is_at_limit(self) -> bool:
        limit, inflight = self.config.limit, self.commands.keys["inflight"]
        return limit is not None and self.commands.call("ZCARD", inflight) >= limit

    def count_waiting(self, partition_keys: Sequence[str], most: int) -> dict[str, int]:
        return inspect.count_waiting(self.commands, partition_keys)

    def waiting_share(self) -> float:
        return float(self.commands.run("waiting_share"))

    def waiting(self) -> int:
        depth = self._depth()  # Celery calls this often, so it skips _adopt().
        return 0 if depth.paused else depth.ready

    def partitions(
        self, *, partition_key: str | None = None, limit: int = 1000
    ) -> list[PartitionStats]:
        self._adopt()
        return inspect.partitions(self.commands, self.config, partition_key, limit)

    def paused_partitions(self, partition_keys: Collection[str]) -> set[str]:
        return inspect.paused_partitions(self.commands, list(partition_keys))

    def jobs(
        self,
        state: State,
        *,
        partition_key: str | None = None,
        after: str | None = None,
        limit: int = 50,
    ) -> JobPage:
        refs, cursor = self._page(state, partition_key, after, limit)
        return JobPage(jobs=job_info.read_jobs(self.commands, state, refs), next=cursor)

    def enqueue_times(
        self, state: State, key: str | None, tasks: Collection[str], after: str | None, limit: int
    ) -> tuple[dict[str, datetime | None], str | None]:
        refs, cursor = self._page(state, key, after, limit)
        return job_info.read_enqueue_times(self.commands, state, refs, tasks), cursor

    def _page(self, state: State, key: str | None, after: str | None, limit: int) -> Page:
        if after is None:
            self._adopt()
        return self._browser.page(state, key, after, limit)

    def jobs_by_id(self, ids: Sequence[str]) -> dict[str, JobInfo]:
        return self._browser.find(ids)

    def find(self, job_id: str) -> JobStatus | None:
        return self._finder.find(job_id)

    def live_ids(self, ids: Sequence[str]) -> set[str]:
        return self._outbox.live_ids(ids)

    def inventory(self) -> Inventory:
        return inspect.inventory(self.commands)

    def census(self, *, remember: bool) -> Census:
        jobs, is_intact, has_changed = self.commands.run(
            "census", int(remember), int(self.config.reliable_enqueue)
        )
        return Census(int(jobs), bool(is_intact), bool(has_changed))

    def _recount(self) -> None:
        """Tell the database that jobs have left Redis, so that they aren't reported as lost."""
        if self.store.in_transaction:
            return  # It would lock the row. The next inventory counts them.
        try:
            losses.recount(self)
        except (StoreUnavailable, Error) as error:
            self.on_left_undone(error)

    def store_aliases(self) -> set[str]:
        return {self.commands.store_id, *inspect.read_hash(self.commands, "addresses")}

    def add_store_alias(self) -> None:
        self.commands.run("add_address", self.store_id)

    def dead_letters(self, ids: Sequence[str]) -> list[NewJob]:
        self._outbox.archive()
        return self._history.failed_jobs(ids)

    def failed_job_ids(self, partition_key: str) -> list[str]:
        self._outbox.archive()
        return self._history.failed_job_ids(partition_key)


def _commands_of(engines: Sequence[Engine]) -> list[Commands]:
    return [engine.commands for engine in engines if isinstance(engine, RedisEngine)]


def _setting(value: float | Unset | None) -> str:
    """Encode a setting for ``set_partition.lua``: "" leaves it unchanged, and "-" resets it."""
    if isinstance(value, Unset):
        return ""
    return "-" if value is None else f"{value:.17g}"
