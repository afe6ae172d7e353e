"""Pass locks to the next jobs, and delete requests whose jobs no longer need them.

Both are safe to repeat, and to run in several processes at once. Every change to a lock's requests
is committed first and followed by ``grant()``, so the last of two concurrent changes sees both.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Final, Protocol, TypeVar

from django.db import Error, IntegrityError
from django.utils.translation import gettext

from vtrr_django.conf import get_settings
from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.locks import Place, Request, Stage, next_holders
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.engines.shared.other_stores import elsewhere, may_have
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable, VTRRError
from vtrr_django.models import StoreSighting
from vtrr_django.queues.locks import rows
from vtrr_django.queues.stats.recorder import Recorder

T = TypeVar("T")

CHUNK_SIZE: Final = 1000
"""About how many requests one transaction changes."""

_MAX_ROUNDS: Final = 50
"""How often one call reads the same locks. Maintenance continues after that."""


class LockingQueue(Protocol):
    """The parts of ``Queue`` that locks use."""

    name: str
    recorder: Recorder

    @property
    def config(self) -> QueueConfig: ...
    @property
    def engine(self) -> Engine: ...
    @property
    def dispatcher(self) -> Any: ...

    def sibling(self, name: str) -> LockingQueue: ...


class _Outdated(Exception):
    """Another process has changed a lock since it was read."""


@dataclass
class _Plan:
    """What to change in some locks.

    Attributes:
        permits: The requests to grant, with their permits' numbers.
        granted: The holders whose jobs may still be held.
        were_free: Those of ``permits`` that have not had to wait.
        blocking: The old and new holders of the locks for which other jobs must go on waiting.
        unfinished: The locks that are left for the next round.
    """

    permits: dict[Request, int] = field(default_factory=dict)
    granted: list[Request] = field(default_factory=list)
    were_free: set[Request] = field(default_factory=set)
    blocking: list[Request] = field(default_factory=list)
    unfinished: set[str] = field(default_factory=set)

    def may_lend(self, priority: int | None) -> bool:
        """Return False if the holders are unchanged, and already have the new jobs' priority."""
        if priority is None or self.permits or self.granted:
            return True
        return any(one.priority is None or one.priority < priority for one in self.blocking)


@dataclass
class Granter:
    """Changes the locks in one queue's database, which may include jobs of other queues."""

    queue: LockingQueue

    @property
    def store(self) -> Store:
        return Store(self.queue.config.database)

    def call(self, statement: Callable[..., T], *args: Any) -> T:
        """Run one of the functions in ``rows``, without starting a transaction."""
        return self.store.call(lambda cursor: statement(cursor, *args))

    @contextmanager
    def reporting_errors(self) -> Iterator[None]:
        """Log an outage after the caller's own work is done. Maintenance does the rest."""
        try:
            yield
        except (VTRRError, Error) as error:
            self.queue.engine.on_left_undone(error)

    def grant(
        self, digests: Iterable[str], *, new: Collection[str] | None = None, triggered: int = 0
    ) -> int:
        """Make the jobs ready whose turn it is, and return their number.

        Without ``new``, the locks have just been freed. Otherwise, it has the ids of jobs that have
        not waited yet, and a lock that has room for all of its jobs counts as having been free.
        The caller itself sends ``triggered`` Celery triggers for this queue.
        """
        ready, _ = self._grant_all(digests, new)
        self._dispatch(ready - Counter({self.queue.name: triggered}))
        return ready.total()

    def grant_new(self, requests: Sequence[NewRequest]) -> set[str]:
        """Grant the locks of jobs that were just stored. Return ids that are known to be ready."""
        digests, ids = [one.digest for one in requests], {one.id for one in requests}
        ready, known = self._grant_all(digests, ids, max(one.priority for one in requests))
        self._dispatch(ready)
        return {one.id for one in known if one.queue == self.queue.name}

    def _dispatch(self, ready: Mapping[str, int]) -> None:
        for name, count in ready.items():
            if count and (dispatcher := self.queue.sibling(name).dispatcher) is not None:
                after_commit(self.store.alias, partial(dispatcher.dispatch, count))

    def _grant_all(
        self, digests: Iterable[str], new: Collection[str] | None, priority: int | None = None
    ) -> tuple[Counter[str], list[Request]]:
        """Return the number of ready jobs by queue, and those that no shortcut has made ready."""
        ready, known = Counter[str](), []
        for chunk in chunked(list(dict.fromkeys(digests)), CHUNK_SIZE):
            count, rest = self.queue.engine.lock_shortcuts.grant(chunk, new)
            ready[self.queue.name] += count
            for page in chunked(rest, rows.PAGE_SIZE):
                known += self._grant(set(page), new, priority)
        ready.update(request.queue for request in known)
        return ready, known

    def _grant(
        self, digests: set[str], new: Collection[str] | None, priority: int | None
    ) -> list[Request]:
        """``priority`` is the highest of the new jobs, if only those can have one to lend."""
        ready: list[Request] = []
        for _ in range(_MAX_ROUNDS):
            plan, done = self._plan(digests, new), []
            if plan.permits or plan.granted:
                try:
                    # If a crash loses this commit, no job has started, because a start is durable.
                    done = self.store.transact(partial(self._apply, plan), durable=False)
                except (_Outdated, IntegrityError):
                    continue
            ready += done
            if plan.blocking and plan.may_lend(priority):
                self._lend_priorities(plan.blocking)
            if abandoned := self.review({*plan.permits, *plan.granted}.difference(done)):
                # An interrupted purge can leave many more behind these.
                locks = self.call(rows.of_locks, abandoned, rows.PAGE_SIZE)
                self.review([one for requests in locks.values() for one in requests])
            if not (digests := abandoned | plan.unfinished):
                break
        return ready

    def _plan(self, digests: set[str], new: Collection[str] | None) -> _Plan:
        plan = _Plan()
        for digest, requests in self.call(rows.of_locks, digests).items():
            if len(plan.permits) >= CHUNK_SIZE:
                plan.unfinished.add(digest)
                continue
            plan.permits |= (permits := next_holders(requests))
            plan.granted += [one for one in requests if one.stage == Stage.GRANTED]
            is_full = any(one.stage == Stage.WAITING and one not in permits for one in requests)
            if is_full:
                plan.blocking += [one for one in requests if one.is_holder or one in permits]
            if new is not None:
                plan.were_free.update(one for one in permits if one.id in new or not is_full)
        return plan

    def _apply(self, plan: _Plan, cursor: Cursor) -> list[Request]:
        """Grant locks and make their jobs ready, with row locks so that none starts meanwhile."""
        if not rows.move(cursor, plan.granted, Stage.GRANTED, Stage.HOLDING):
            raise _Outdated
        if not rows.grant(cursor, plan.permits):
            raise _Outdated
        holders = sorted([*plan.granted, *plan.permits], key=lambda one: one.seq)
        ready = list(self._ask(holders, partial(_make_ready, were_free=plan.were_free)))
        # One of the others may be in another store, or leased by a worker that will hold it.
        rows.move(cursor, set(holders).difference(ready), Stage.HOLDING, Stage.GRANTED)
        return ready

    def _lend_priorities(self, holders: Sequence[Request]) -> None:
        """Give holders the highest priority of the jobs that are waiting for them."""
        top = self.call(rows.top_priorities, holders)
        by_priority = defaultdict(list)
        for one in holders:
            if one.digest in top and (one.priority is None or one.priority < top[one.digest]):
                by_priority[top[one.digest]].append(one)
        for priority, lower in by_priority.items():
            raised = list(self._ask(lower, partial(_raise_priority, priority=priority)))
            self.call(rows.record_priority, raised, priority)

    def review(self, requests: Collection[Request]) -> set[str]:
        """Delete the requests of ended jobs, and of holders that don't keep their lock to retry.

        Return the digests of their locks.
        """
        states = dict(self._ask(requests, _read_states))
        if ended := [one for one, state in states.items() if state is None]:
            self.store.transact(partial(rows.delete, requests=ended))
        newest = {(one.queue, one.id): one for one in sorted(states, key=lambda one: one.seq)}
        given_up = [
            one
            for one, state in states.items()
            if state is State.SCHEDULED
            and one.stage == Stage.HOLDING
            # If there is a newer request, the scheduled job only has the same id.
            and not (one.ordered and newest[one.queue, one.id] == one)
        ]
        interrupted = set(self._ask([one for one in given_up if one.token], _interrupted))
        if given_up := [one for one in given_up if one not in interrupted]:
            self.call(rows.delete, given_up, Stage.HOLDING)
        return {one.digest for one in (*ended, *given_up)}

    def other_store_hint(self, requests: Iterable[Request]) -> str:
        """Return how to free the locks if one of these jobs is in another store, or else ""."""
        if (job := next(self._ask(requests, _in_other_store), None)) is None:
            return ""
        return gettext(
            "Job %(id)s is in another store of queue %(queue)s (%(store)s). If no worker uses that "
            'any more, give up its jobs and their locks with "manage.py vtrr_purge '
            '--queue=%(queue)s --orphaned".'
        ) % {"id": job.id, "queue": job.queue, "store": job.store or gettext("unknown")}

    def _ask(
        self, requests: Iterable[Request], call: Callable[[Engine, list[Request]], list[T]]
    ) -> Iterator[T]:
        """Call a function with each queue's engine and its requests, and yield the results.

        Jobs that this process cannot reach are omitted, and left to their own queue's maintenance.
        """
        for name, own in by_queue(requests).items():
            if (engine := self._engine(name)) is None:
                continue
            try:
                yield from call(engine, own)
            except StoreUnavailable as error:
                if name == self.queue.name:
                    raise
                engine.on_left_undone(error)

    def _engine(self, name: str) -> Engine | None:
        try:
            engine = self.queue.sibling(name).engine
        except ConfigurationError:  # The queue is unknown here, or needs a missing package.
            return None
        return engine if engine.config.database == self.queue.config.database else None


def _make_ready(engine: Engine, requests: list[Request], were_free: set[Request]) -> list[Request]:
    """End the delays of these requests' jobs, and return the requests for which that worked."""
    own = [one for one in requests if may_have(engine, one.store)]
    places = {one.id: Place.OWN if one in were_free else one.place_after_waiting for one in own}
    changed = set(engine.make_ready(places))
    return [one for one in own if one.id in changed]


def _raise_priority(engine: Engine, requests: list[Request], priority: int) -> list[Request]:
    own = [one for one in requests if may_have(engine, one.store)]
    changed = set(engine.raise_priorities({one.id: priority for one in own}))
    return [one for one in own if one.id in changed]


def _read_states(engine: Engine, requests: list[Request]) -> list[tuple[Request, State | None]]:
    """Return each job's state, which is None if it has ended. Omit the jobs of other stores."""
    found = engine.job_states(list(dict.fromkeys(one.id for one in requests)))
    states = [(one, found.get(one.id) if may_have(engine, one.store) else None) for one in requests]
    missing = ((one.id, one.store) for one, state in states if state is None)
    others = elsewhere(engine, missing, unless=_is_abandoned)
    return [(one, state) for one, state in states if (one.id, one.store) not in others]


def _interrupted(engine: Engine, requests: list[Request]) -> list[Request]:
    """Return the requests of resumable jobs that had yielded when their task was paused."""
    jobs = {one: engine.job(one.id) for one in requests}
    return [
        one
        for one, job in jobs.items()
        if job and job.is_set_aside and STEPS_OPTION in load_options(job.payload)
    ]


def _is_abandoned(sighting: StoreSighting, engine: Engine) -> bool:
    """Return whether no worker has used a store for a day. Only configured queues record that."""
    now = from_microseconds(Store(engine.config.database).now())
    return engine.name in get_settings().queues and sighting.seen_at < now - timedelta(days=1)


def _in_other_store(engine: Engine, requests: list[Request]) -> list[Request]:
    if not (
        others := [one for one in requests if one.store not in (engine.store_id, UNSENT_STORE)]
    ):
        return []
    known = dict(_read_states(engine, others))
    return [one for one in others if one not in known]


def by_queue(requests: Iterable[Request]) -> dict[str, list[Request]]:
    """Group requests by the name of their job's queue."""
    groups = defaultdict(list)
    for request in requests:
        groups[request.queue].append(request)
    return groups
