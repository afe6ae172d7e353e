"""Load the state of queues for health checks, metrics, commands, the HTTP API and the admin."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import cached_property, partial
from typing import Final, TypeVar

from django.db import InterfaceError, OperationalError

from vtrr_django.db.store import Store
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import Due, JobInfo, PartitionStats, QueueStats
from vtrr_django.exceptions import StoreUnavailable, VTRRError
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.error_text import format_frames
from vtrr_django.health import beat_schedule, yields
from vtrr_django.health.recent import RecentCounts, recent_counts, remember_if_large
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.enqueuing.unsent.pending import Overdue, overdue
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import depths, dues, store_key
from vtrr_django.queues.stats.reader import (
    QueueActivity,
    SeenWorker,
    Totals,
    active_workers,
    busy_workers,
    load_activity,
)
from vtrr_django.queues.stats.unblocking import startable_seconds
from vtrr_django.queues.stores import StoreKey

T = TypeVar("T")

MAX_TENANTS: Final = 10_000
"""The number of tenants that are checked for a job that can run."""

_MAX_ERROR_LENGTH = 300
_CONNECTION_ERRORS = (StoreUnavailable, OperationalError, InterfaceError, OSError)
_EXPECTED_ERRORS = (VTRRError, OperationalError, InterfaceError)

_logged: dict[str, str] = {}
"""The last unexpected exception class of each operation, until it succeeds again."""

logger = logging.getLogger("vtrr_django.health")


def has_waiting_jobs(stats: QueueStats) -> bool:
    """Return whether a queue has ready or scheduled jobs and is not paused."""
    return not stats.paused and stats.ready + stats.scheduled > 0


def overviews(queues: Sequence[Queue], *, completed: bool = False) -> list[Probe]:
    """Return probes with all that a list of queues shows, in a fixed number of queries.

    The completed jobs in the history are only counted if ``completed`` is set.
    """
    session = ProbeSession(is_page=True)
    probes = {probe.queue.name: probe for probe in session.count_jobs(queues)}
    for alias in dict.fromkeys(queue.config.database for queue in queues):
        names = [queue.name for queue in queues if queue.config.database == alias]
        query = partial(load_activity, Store(alias), names, completed)
        found, error = session.run(_database_key(alias), query, f"reading database {alias}")
        for name in names:
            probes[name].activity, probes[name].history_error = (found or {}).get(name), error
    # Reading the limits now records a database error before the page checks for one.
    counted = {name: one.stats for name, one in probes.items() if one.limits and one.stats}
    waiting = [probes[name].queue for name, stats in counted.items() if has_waiting_jobs(stats)]
    for name, due in dues(waiting, counted).items():
        if isinstance(due, VTRRError):
            probes[name].stats, probes[name].error = None, str(due)
        else:
            probes[name].due = due
    return list(probes.values())


class ProbeSession:
    """The state shared by the probes of one check, so that each store times out at most once.

    It first replaces broken connections, and it shortens errors, except for an admin or API page.
    """

    def __init__(self, *, is_page: bool = False) -> None:
        self._outages: dict[Hashable, str] = {}
        self._is_page = is_page
        try:
            if not is_page:
                DjangoHooks().before_store()
        except Exception as error:  # noqa: BLE001 - Django discards it even if closing fails
            _log_unexpected("closing broken connections", error)

    @repeatable()
    def probe_all(self, queues: Sequence[Queue]) -> list[Probe]:
        """Call :meth:`count_jobs`, but give up on a silent connection, as a health check must."""
        return self.count_jobs(queues)

    @repeatable()
    def probe_recent(self, queues: Sequence[Queue]) -> list[Probe]:
        """Like :meth:`probe_all`, but reuse what this process has just read of large queues."""
        small = [queue for queue in queues if recent_counts(queue) is None]
        counted = {probe.queue: probe for probe in self.count_jobs(small)}
        probes = [counted.get(one) or Probe(one, self, recent_counts(one)) for one in queues]
        for probe in probes:
            probe.recent = remember_if_large(probe.queue, probe.stats)
        return probes

    def count_jobs(self, queues: Sequence[Queue]) -> list[Probe]:
        """Return a probe for each queue. Jobs in the same database are counted together."""
        probes = [Probe(queue, self) for queue in queues]
        try:
            results = depths(queues)
        except Exception as error:  # noqa: BLE001 - each probe retries, which isolates the error
            _log_unexpected("counting the jobs of all queues", error)
            return probes
        for probe in probes:
            result = results[probe.queue.name]
            if isinstance(result, VTRRError):
                probe.stats, probe.error = None, self._record(probe.store_key, result)
            else:
                probe.stats = result
        return probes

    def run(self, key: StoreKey, query: Callable[[], T], operation: str) -> tuple[T | None, str]:
        """Return the result of a query and "", or None and an error message."""
        if (outage := key.find_outage(self._outages)) is not None:
            return None, outage
        try:
            result = query()
        except Exception as error:  # noqa: BLE001 - any error becomes a finding
            _log_unexpected(operation, error)
            return None, self._record(key, error)
        _logged.pop(operation, None)
        return result, ""

    def _record(self, key: StoreKey, error: Exception) -> str:
        """Describe an error in one line, and remember it if it is an outage."""
        if isinstance(error, VTRRError):
            message = " ".join(str(error).split())
        else:  # Other messages may contain sensitive data.
            message = f"{type(error).__name__} was raised."
        if len(message) > _MAX_ERROR_LENGTH and not self._is_page:
            message = message[:_MAX_ERROR_LENGTH] + "…"
        if isinstance(error, _CONNECTION_ERRORS):
            return self._outages.setdefault(key.outage_key(error), message)
        return message

    @cached_property
    def beat_intervals(self) -> tuple[dict[str, float] | None, str]:
        """The intervals of this app's django-celery-beat tasks, or an error message."""
        alias = beat_schedule.database()
        if alias is None:
            return {}, ""
        query = partial(beat_schedule.read, alias)
        return self.run(_database_key(alias), query, "reading beat's periodic tasks")

    def busy_workers(self, since: datetime) -> set[str] | None:
        """Return the IDs of the workers that hold a lease in any queue, or None if unknown."""
        busy: set[str] = set()
        names: dict[str, list[str]] = {}
        for queue in declared_queues().values():
            names.setdefault(queue.config.database, []).append(queue.name)
        for alias, queues in names.items():
            query = partial(busy_workers, Store(alias), queues, since)
            operation = f"listing busy workers in database {alias}"
            workers, _ = self.run(_database_key(alias), query, operation)
            if workers is None:
                return None
            busy |= workers
        return busy


class Probe:
    """One queue's state. Each property is loaded on first use, unless it has been assigned.

    A failed query gives None or an empty list. It sets ``error`` for the job store, or
    ``history_error`` for the statistics database, so check those after reading. Only pages set
    ``activity``.
    """

    def __init__(
        self, queue: Queue, session: ProbeSession, recent: RecentCounts | None = None
    ) -> None:
        self.recent = recent
        self.queue = queue
        self.session = session
        self.store_key = store_key(queue.config)
        self.error = self.history_error = ""
        self.activity: QueueActivity | None = None
        self.unserved_schedules: list[str] | None = None

    def query_store(self, query: Callable[[], T], operation: str) -> T | None:
        """Run a query against the job store."""
        operation += f" for queue {self.queue.name}"
        result, error = self.session.run(self.store_key, query, operation)
        self.error = self.error or error
        return result

    def _count(self, key: Hashable, query: Callable[[], T], operation: str) -> T | None:
        """Run a query that reads all jobs or tenants, unless its result is in ``recent``."""
        if self.recent is not None:
            query = partial(self.recent.get, key, query)
        return self.query_store(query, operation)

    def query_database(self, query: Callable[[], T], operation: str) -> T | None:
        """Run a query against the statistics database."""
        operation += f" for queue {self.queue.name}"
        key = _database_key(self.queue.config.database)
        result, error = self.session.run(key, query, operation)
        self.history_error = self.history_error or error
        return result

    @cached_property
    def stats(self) -> QueueStats | None:
        """The counts of unfinished jobs."""
        return self._count("stats", lambda: self.queue.engine.depth(), "counting jobs")  # noqa: PLW0108

    @cached_property
    def held_jobs(self) -> int | None:
        """The number of jobs that wait for a lock."""
        if self.stats is not None and not self.stats.scheduled:
            return 0
        query: Callable[[], int] = self.queue.locks.waiting.count
        if self.recent is not None:
            query = partial(self.recent.get, "held", query)
        return self.query_database(query, "counting locks")

    @cached_property
    def unsent(self) -> Overdue | None:
        """The overdue unsent jobs, if the queue has ``RELIABLE_ENQUEUE``."""
        if not self.queue.config.reliable_enqueue:
            return None
        count = partial(overdue, self.queue, is_up=self.stats is not None)
        return self.query_database(count, "counting unsent jobs")

    @cached_property
    def limits(self) -> QueueStats | None:
        """``stats`` with the effect of the queue's ``RATE``, if that can be why jobs wait."""
        stats, rate = self.stats, self.queue.config.rate
        if stats is None or rate is None or self.worker_count is None or stats.paused:
            return stats
        # Queues that share the rate would use every token, and hide that this one has no workers.
        is_abandoned = self.worker_count == 0 and len(rate.queues) > 1
        if not stats.ready or is_abandoned or (limiter := self.queue.limits.limiter) is None:
            return stats
        return self.query_database(partial(limiter.add_status, stats), "reading the rate") or stats

    @cached_property
    def due(self) -> Due:
        """Whether the waiting jobs are blocked or overdue."""
        if self.stats is None or not has_waiting_jobs(self.stats):
            return Due()
        query = partial(self.queue.engine.due, self.stats)
        return self._count("due", query, "checking waiting jobs") or Due()

    @cached_property
    def totals(self) -> Totals | None:
        """The cumulative statistics."""
        config = self.queue.config
        if self.stats is None and self.store_key.store == (config.engine, config.database):
            self.history_error = self.error  # It is the same database.
            return None
        return self.query_database(self.queue.figures.totals, "reading statistics")

    @cached_property
    def workers(self) -> list[SeenWorker]:
        """The active workers."""
        if self.totals is None:
            return []
        workers = self.query_database(self.queue.figures.workers, "listing workers") or []
        return active_workers(workers, self.totals.now)

    @property
    def worker_count(self) -> int | None:
        """The number of active workers, or None if it is unknown."""
        if self.activity is not None:
            return self.activity.workers
        count = 0 if self.history_error else len(self.workers)
        return None if self.history_error else count

    @cached_property
    def waiting(self) -> list[PartitionStats]:
        """The tenants with ready jobs, largest backlog first."""
        count = 0 if self.stats is None else self.stats.partitions_waiting
        tenants = self.tenants(limit=min(count, MAX_TENANTS)) if count else []
        return [tenant for tenant in tenants if tenant.ready]

    def ready_seconds(self, tenant: PartitionStats) -> float:
        """Return how long a tenant's next job has waited since rates and throttles allowed it."""
        return 0.0 if self.limits is None else startable_seconds(self.limits, tenant)

    def wait_seconds(self, tenant: PartitionStats, limit: float) -> float:
        """Like :meth:`ready_seconds`, but above ``limit``, count from each job's last yield."""
        wait = self.ready_seconds(tenant)
        if wait > limit and (since := self.waiting_since.get(tenant.partition_key)):
            return min(wait, self.ready_seconds(replace(tenant, oldest_ready_at=since)))
        return wait

    @cached_property
    def waiting_since(self) -> dict[str, datetime]:
        """When the longest wait began, for the tenants whose oldest job may have yielded."""
        if not (saves := self._last_saves("partition_key")):
            return {}
        tenants = [
            (tenant, oldest)
            for tenant in self.waiting
            if (oldest := tenant.oldest_ready_at)
            and oldest < saves.get(tenant.partition_key, oldest)
        ]
        since = {tenant.partition_key: saves[tenant.partition_key] for tenant, _ in tenants}
        # A tenant's last save is most likely to hide a wait if it has several jobs.
        tenants.sort(key=lambda one: (one[0].paused, one[0].ready + one[0].leased == 1, one[1]))
        for tenant, oldest in tenants[: yields.MAX_PAGES]:
            key = tenant.partition_key
            query = partial(self.queue.jobs, partition_key=key, limit=yields.PAGE_SIZE)
            if (page := self.query_store(query, "listing ready jobs")) and page.jobs:
                by_job = self._last_saves("id", id__in=[job.id for job in page.jobs])
                since[key] = yields.waiting_since(oldest, page, by_job)
        return since

    def _last_saves(self, field: str, **filters: object) -> dict[str, datetime]:
        query = partial(yields.last_saves, self.queue, field, **filters)
        return self.query_database(query, "reading saved steps") or {}

    def tenants(self, key: str | None = None, *, limit: int) -> list[PartitionStats]:
        """Return the result of ``Queue.partitions()``."""
        query = partial(self.queue.partitions, key, limit=limit)
        return self._count((key, limit), query, "listing tenants") or []

    def jobs(self, state: str, limit: int) -> list[JobInfo]:
        """Return the first page of ``Queue.jobs()``."""
        query = partial(self.queue.jobs, state, limit=limit)
        page = self.query_store(query, f"listing {state} jobs")
        return [] if page is None else page.jobs


def _database_key(alias: str) -> StoreKey:
    return StoreKey(store=("statistics", alias), server=("statistics", alias))


def _log_unexpected(operation: str, error: Exception) -> None:
    """Log a bug once. The store's address is left out because it may contain a password."""
    name = type(error).__name__
    if isinstance(error, _EXPECTED_ERRORS) or _logged.get(operation) == name:
        return
    _logged[operation] = name
    logger.error(
        "Unexpected %s while %s. The message is omitted because it may contain sensitive data.\n%s",
        name,
        operation,
        format_frames(error),
    )
