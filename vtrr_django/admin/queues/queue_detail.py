"""The page of one queue, with its tenants, charts and workers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Final

from django.contrib.admin.utils import quote
from django.http import HttpRequest, HttpResponse
from django.utils.html import format_html, format_html_join
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.markup import EMPTY, number
from vtrr_django.admin.queues import charts
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.imbalance import find_imbalance
from vtrr_django.admin.queues.queue_list import Stat, summarize
from vtrr_django.admin.queues.schedules import schedule_row
from vtrr_django.admin.queues.tenant_rows import tenant_rows
from vtrr_django.admin.queues.tenant_table import TenantTable
from vtrr_django.admin.tenant_names import keys_in_label
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.job import Due, PartitionStats
from vtrr_django.exceptions import ValidationError
from vtrr_django.health.probe import MAX_TENANTS, Probe, ProbeSession
from vtrr_django.health.schedules import schedule_statuses
from vtrr_django.health.status import infer_due, stall_notes
from vtrr_django.health.stores import unsent_warning
from vtrr_django.health.tenants import NO_TENANTS, jobs_without_tenant
from vtrr_django.models import CompletedJob, FailedJob, QueueState
from vtrr_django.queues.reports.losses import loss_warnings
from vtrr_django.queues.reports.paused_jobs import SetAsideJobs, count_set_aside
from vtrr_django.queues.stats.counts import TenantCounts
from vtrr_django.queues.stats.forecast import Forecast
from vtrr_django.queues.stats.reader import (
    Minute,
    SeenWorker,
    StatisticsReader,
    active_workers,
    count_history,
)

MAX_WORKERS: Final = 50
MAX_PAUSED_NAMES: Final = 3


class _FrozenClockStore(Store):
    """A store that reads the clock once, which saves queries and keeps the page consistent."""

    frozen_at: int | None = None

    def now(self) -> int:
        if self.frozen_at is None:
            self.frozen_at = super().now()
        return self.frozen_at


class QueueDetailView(QueueView):
    """Show as much of a queue as its store and its database can provide."""

    tenants: Sequence[PartitionStats] = ()
    truncated = False
    set_aside: SetAsideJobs | None = None
    minutes: Sequence[Minute] = ()
    last_hour: Mapping[str, TenantCounts] = {}
    forecast: Forecast | None = None
    workers: Sequence[SeenWorker] = ()
    schedules: Sequence[dict[str, Any]] = ()

    def get(self, request: HttpRequest) -> HttpResponse:
        name, names = self.queue.name, self.names
        store = _FrozenClockStore(self.queue.config.database)
        probe = self._load(store)
        stats, activity = probe.stats, probe.activity
        now = stats.now if stats else None
        rows = tenant_rows(self.queue, self.tenants, self.last_hour, now, self.set_aside)
        table = TenantTable(self, rows, self.forecast)
        paused = [tenant for tenant in self.tenants if tenant.paused and tenant.ready]
        named = [tenant.partition_key for tenant in paused[:MAX_PAUSED_NAMES]]
        charted = charts.tenant_keys(self.minutes, rows, self.last_hour)
        imbalance = find_imbalance(rows) if self.queue.config.cost == "weight" else None
        names.load([*table.tenant_keys, *charted, *named, *(row.key for row in imbalance or ())])

        stalls = stall_notes(probe, StatisticsReader(name, store))  # This may record an error.
        unsent = unsent_warning(probe)
        context = summarize(probe, self.links)
        context["facts"].append(Stat(gettext("Active workers"), context["worker_count"]))
        if (rate := self.queue.config.rate) is not None:
            others = ", ".join(other for other in rate.queues if other != name)
            hint = others and gettext("shared with %(queues)s") % {"queues": others}
            context["facts"].append(Stat(gettext("Rate"), rate.rate.text, hint=hint))
        is_blocked = probe.due.held and not probe.due.rate_limited
        if paused and stats and not (stats.paused or is_blocked):
            context["notes"].append(self._paused_note(paused, named))
        context["notes"] += stalls
        if not (probe.error or probe.history_error):
            context["notes"][:0] = loss_warnings([self.queue])
        if unsent:
            context["notes"].insert(0, unsent)
        starts = {key: tenant.leases for key, tenant in self.last_hour.items()}
        if stats and activity and jobs_without_tenant(self.tenants, starts):
            context["notes"].append(gettext(NO_TENANTS))
        if imbalance and stats and not stats.paused:
            context["notes"].append(imbalance.note(names))
        context |= {
            "title": gettext("Queue %(queue)s") % {"queue": name},
            "failed_url": self.links.url(FailedJob, "changelist", queue=name),
            "completed_url": self.links.url(CompletedJob, "changelist", queue=name),
            "log_url": self.links.url(QueueState, "history", quote(name)),
            "plots": [
                charts.backlog(self.minutes, names),
                charts.throughput(self.minutes),
                charts.wait_time(self.last_hour, names),
                charts.worker_time(rows, self.last_hour, names),
            ],
            "table": table,
            "schedules": self.schedules,
            "max_tenants": number(MAX_TENANTS) if self.truncated else "",
            "workers": activity
            and [
                self._worker_row(one, activity.now, is_active=one in probe.workers)
                for one in self.workers[:MAX_WORKERS]
            ],
            "more_workers": max(0, len(self.workers) - MAX_WORKERS),
        }
        return self.render("queue.html", context)

    def _load(self, store: _FrozenClockStore) -> Probe:
        probe = Probe(self.queue, ProbeSession(is_page=True))
        if (stats := probe.stats) is not None:
            if stats.now and self.queue.engine.transaction_alias == store.alias:
                store.frozen_at = to_microseconds(stats.now)
            probe.query_store(self._load_tenants, "listing tenants")
            count = partial(count_set_aside, self.queue, stats)
            self.set_aside = probe.query_store(count, "counting the jobs of paused tasks")
            probe.waiting = [tenant for tenant in self.tenants if tenant.ready]
        probe.query_database(partial(self._load_activity, probe, store), "reading statistics")
        query = partial(infer_due, probe, self.tenants, complete=not self.truncated)
        probe.due = probe.query_store(query, "checking waiting jobs") or Due()
        return probe

    def _load_tenants(self) -> None:
        tenants = self.queue.partitions(limit=MAX_TENANTS + 1)
        self.tenants, self.truncated = tenants[:MAX_TENANTS], len(tenants) > MAX_TENANTS
        if self.truncated and (term := self.request.GET.get("q")):
            keys = {term, term.strip(), *keys_in_label(term)}
            for key in keys - {tenant.partition_key for tenant in self.tenants}:
                with suppress(ValidationError):  # An invalid key matches no tenant.
                    self.tenants = [*self.tenants, *self.queue.partitions(key)]

    def _load_activity(self, probe: Probe, store: Store) -> None:
        [activity] = count_history(store, [self.queue.name]).values()
        reader = StatisticsReader(self.queue.name, store)
        self.minutes = activity.minutes = reader.minutes()
        self.last_hour, finishes, now = reader.activity()
        if probe.stats is not None:
            held = self.queue.locks.waiting.by_tenant(self.tenants)
            self.forecast = Forecast(probe.stats, self.tenants, finishes, now, held)
            self.minutes = charts.with_current_backlog(
                self.minutes, probe.stats.ready, probe.waiting
            )
        self.workers = reader.workers()
        probe.workers = active_workers(self.workers, activity.now)
        activity.workers = len(probe.workers)
        activity.worker_seen_at = self.workers[0].seen_at if self.workers else None
        probe.activity = activity
        statuses = schedule_statuses(self.queue, activity.now)
        self.schedules = [schedule_row(self.request, one, activity.now) for one in statuses]

    def _paused_note(self, paused: Sequence[PartitionStats], named: Sequence[str]) -> str:
        tenants = format_html_join(", ", "{}", ((self.names.html(key),) for key in named))
        if more := len(paused) - len(named):
            text = ngettext("{tenants} and {count} more", "{tenants} and {count} more", more)
            tenants = format_html(text, tenants=tenants, count=number(more))
        text = ngettext("Paused tenant: {tenants}.", "Paused tenants: {tenants}.", len(paused))
        n = sum(tenant.ready for tenant in paused)
        jobs = ngettext("%s ready job is on hold.", "%s ready jobs are on hold.", n) % number(n)
        return format_html("{} {}", format_html(text, tenants=tenants), jobs)

    def _worker_row(self, worker: SeenWorker, now: datetime, *, is_active: bool) -> dict[str, Any]:
        return {
            "name": markup.name(worker.worker_id),
            "url": self.links.jobs(self.queue.name, "leased", worker=worker.worker_id),
            "active": is_active,
            "cells": [
                markup.relative_time(worker.seen_at, now),
                markup.relative_time(worker.leased_at, now),
                number(worker.holding) if is_active else EMPTY,
                number(worker.jobs),
                markup.relative_time(worker.started_at, now),
            ],
        }
