"""Poll and maintain the queues of one store together, so that an idle one costs almost nothing.

If you give a maintenance step more to do, make this and the engines' ``idle.py`` notice that work.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Protocol, cast

from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job import QueueStats
from vtrr_django.engines.shared.lookups import first_values
from vtrr_django.execution import maintenance
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.models import StopRequest
from vtrr_django.models.batches import BATCH, REOPENED
from vtrr_django.models.tables import LOCK, RECORD, UNSENT
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.limits.reserve import Reserve
from vtrr_django.queues.limits.unsent import job_records
from vtrr_django.queues.stats import capacity
from vtrr_django.queues.stats.idle import needing_no_pruning, save_idle
from vtrr_django.queues.stats.writer import StatsReport


class _Source(Protocol):
    queue: BaseQueue
    reserve: Reserve

    def with_grace(self, operation: Callable[[float], None]) -> None: ...


class LocalGroup:
    """Some queues of one worker that share a store and a database.

    Each method returns the names of the queues that need no call of their own.
    """

    def __init__(self, trackers: Sequence[LeaseTracker]) -> None:
        self._trackers = trackers
        self._sources = {one.name: cast("_Source", one.source) for one in trackers}
        self._names = list(self._sources)
        self._engines = [source.queue.engine for source in self._sources.values()]
        self._store = Store(trackers[0].config.database)
        self._worker_ids = {one.name: one.reported_id for one in trackers}

    def idle(self) -> set[str]:
        names = self._engines[0].idle_queues(self._engines)
        for name in names:  # Otherwise the time without a lease would look like an outage.
            self._sources[name].with_grace(lambda deadline: None)
        return names

    def maintain(self, step: str) -> set[str]:
        actions: dict[str, Callable[[], set[str]]] = {
            "slots": self._report_slots,
            "reclaim": self._reclaim,
            "send": self._send,
            "archive": self._archive,
            "stop": self._stop,
            "unlock": self._unlock,
            "finish": self._finish,
            "measure": self._measure,
            "prune": self._prune,
        }
        return actions[step]() if step in actions else set()

    def _report_slots(self) -> set[str]:
        serving = [one for one in self._trackers if one.takes_jobs]
        if slots := {(one.name, one.worker_id): one.reported_slots for one in serving}:
            capacity.save_slots(self._store, slots)
        totals = capacity.read_slots(self._store, self._names)
        for name, source in self._sources.items():
            source.reserve.set_total(totals[name])
        return set(self._names)

    def _reclaim(self) -> set[str]:
        for name in (names := self.idle()):
            self._sources[name].queue.recorder.record_reclaim()
        return names

    def _send(self) -> set[str]:
        store = job_records(self._engines[0]).store
        names = self._engines[0].queues_without_records(self._engines)
        tables = {RECORD + store.dialect.using("vtrr_record_id"): "id"}
        if store.alias == self._store.alias:
            tables[UNSENT + store.dialect.using("vtrr_unsent_order")] = "partition_key"
        selects = [_any_row(table, f"ORDER BY {column}") for table, column in tables.items()]
        rows = store.call(partial(first_values, keys=self._names, selects=selects))
        return names & {name for name, _, *found in rows if not any(found)}

    def _archive(self) -> set[str]:
        return self._engines[0].archived_queues(self._engines) - self._with_changed_batches()

    def _stop(self) -> set[str]:
        with_old_requests = {one.name for one in self._trackers if one.monitor.requests}
        return self._without_rows(StopRequest._meta.db_table) - with_old_requests

    def _unlock(self) -> set[str]:
        names = self._without_rows(LOCK + self._store.dialect.using("vtrr_lock_job"), "ORDER BY id")
        return names & self._engines[0].queues_without_held(self._engines)

    def _finish(self) -> set[str]:
        table = BATCH + self._store.dialect.using("vtrr_batch_finished")
        unfinished = "AND finished_at IS NULL ORDER BY finished_at"
        reopened = f"AND finished_at = {to_microseconds(REOPENED)}"
        return self._without_rows(table, unfinished, reopened) - self._with_changed_batches()

    def _measure(self) -> set[str]:
        recorders = {name: source.queue.recorder for name, source in self._sources.items()}
        reports = {
            name: StatsReport(
                holding=one.holding(), counted=one.take(), worker_id=self._worker_ids[name]
            )
            for name, one in recorders.items()
        }
        saved: set[str] = set()
        try:
            if idle := {name: one for name, one in reports.items() if one.counted.is_idle}:
                saved = save_idle(self._store, idle, self._count_jobs)
        finally:
            for name in reports.keys() - saved:
                recorders[name].restore(reports[name].counted)
        return saved

    def _prune(self) -> set[str]:
        seconds = maintenance.PRUNE_INTERVAL * (1 - maintenance.EARLY)
        return needing_no_pruning(self._store, self._names, seconds)

    def _count_jobs(self, names: Sequence[str]) -> list[QueueStats]:
        return self._engines[0].depths([self._sources[name].queue.engine for name in names])

    def _with_changed_batches(self) -> set[str]:
        return {engine.name for engine in self._engines if engine.changed_batches}

    def _without_rows(self, table: str, *conditions: str) -> set[str]:
        selects = [_any_row(table, rest) for rest in conditions or [""]]
        rows = self._store.call(partial(first_values, keys=self._names, selects=selects))
        return {name for name, _, *found in rows if all(value is None for value in found)}


def _any_row(table: str, rest: str) -> str:
    return f"SELECT 1 FROM {table} WHERE queue = %s {rest}"  # noqa: S608 - our own constants
