"""The page of one tenant, with its statistics and settings."""

from __future__ import annotations

from functools import partial
from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.markup import duration, number
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.queue_list import Stat, job_counts, paused_task_notes, throttle_notes
from vtrr_django.admin.queues.tenant_rows import tenant_badge
from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.values import check_partition_key
from vtrr_django.exceptions import OUTAGE_ERRORS, ConfigurationError, ValidationError
from vtrr_django.models import CompletedJob, FailedJob, QueueState
from vtrr_django.queues.estimates import forecast
from vtrr_django.queues.reports.paused_jobs import SetAsideJobs, count_set_aside
from vtrr_django.queues.reports.tenant_lookup import idle_tenants
from vtrr_django.queues.stats.counts import TenantCounts


def requested_key(request: HttpRequest) -> str:
    """Return the ``key`` query parameter, or raise Http404 if it is not a valid tenant key."""
    try:
        return check_partition_key(request.GET.get("key", ""), "key", required=False)
    except ValidationError as error:
        raise Http404(str(error)) from error


class TenantDetailView(QueueView):
    """Show the tenant in the ``key`` query parameter."""

    def get(self, request: HttpRequest) -> HttpResponse:
        key = requested_key(request)
        self.names.load([key])
        self.notes: list[str] = []
        context: dict[str, Any] = {
            "title": gettext("Tenant %(tenant)s") % {"tenant": self.names.text(key)},
            "key": key,
            "key_name": self.names.html(key),
            "key_is_long": len(key) > markup.MAX_NAME_LENGTH,
            "overview_url": self.links.tenant_overview(key),
            "facts": [],
        }
        depth = stats = last_hour = estimate = None
        try:
            depth = self.queue.engine.depth()
            [stats] = self.queue.partitions(key) or [self._default_stats(key)]
            context |= self._current_context(stats, depth)
        except (*OUTAGE_ERRORS, ValidationError) as error:
            context["error"] = str(error)
        try:
            if depth and stats and (stats.ready or stats.leased):
                found, activity = forecast(self.queue, depth, [key], [stats])
                estimate = found.estimate(key)
            else:
                activity = self.queue.figures.activity([key])
            last_hour = activity.tenants.get(key, TenantCounts())
        except OUTAGE_ERRORS as error:
            context["history_error"] = str(error)
        context["facts"] += [_time_left(estimate), *self._last_hour_stats(key, last_hour)]
        if depth and stats and last_hour and not (stats.ready or stats.scheduled or stats.leased):
            self.notes += self.unknown_tenant_notes(key, depth)
        return self.render("partition.html", context | {"notes": self.notes})

    def _default_stats(self, key: str) -> PartitionStats:
        """Describe a tenant that has no jobs and no settings of its own."""
        try:
            return idle_tenants(self.queue, [key])[0]
        except (ConfigurationError, ValidationError):  # The message may contain sensitive data.
            self.notes.append(
                gettext(
                    "A SHARES, PARTITION_LIMIT or PARTITION_RATE function failed for this tenant, "
                    "so their values are not shown. You can still pause the tenant or change its "
                    "settings."
                )
            )
        return idle_tenants(self.queue, [key], call_functions=False)[0]

    def _current_context(self, stats: PartitionStats, depth: QueueStats) -> dict[str, Any]:
        now, set_aside = depth.now, count_set_aside(self.queue, depth, stats.partition_key)
        self.notes += self._paused_task_notes(stats, depth, set_aside)
        limit = gettext("No limit") if stats.limit is None else number(stats.limit)
        oldest = markup.seconds_between(stats.oldest_ready_at, now)
        throttled = throttle_notes(stats, now)
        self.notes += throttled
        next_job = ""
        if stats.available_at and now and stats.available_at > now:
            wait = stats.available_at - now
            next_job = gettext("next job in %s") % duration(wait.total_seconds())
        return {
            "stats": stats,
            "throttled": bool(throttled),
            "state": tenant_badge(stats, set_aside),
            "waiting": number(stats.ready + stats.scheduled),
            "purge_url": self.links.url(
                QueueState, "purge", self.queue.name, key=stats.partition_key
            ),
            "share": repr(stats.share).removesuffix(".0"),
            "limit": "" if stats.limit is None else str(stats.limit),
            "facts": [
                *job_counts(self.links, self.queue.name, stats, stats.partition_key),
                Stat(gettext("Share"), number(stats.share)),
                Stat(gettext("Concurrency limit"), limit),
                Stat(gettext("Rate"), stats.rate or gettext("No limit"), hint=next_job),
                Stat(gettext("Oldest ready job"), duration(oldest)),
                Stat(
                    gettext("Lead"),
                    number(round(stats.lag, 2)),
                    hint=gettext("over its fair share; the lowest runs first"),
                ),
            ],
        }

    def _paused_task_notes(
        self, stats: PartitionStats, depth: QueueStats, set_aside: SetAsideJobs
    ) -> list[str]:
        """Name the paused tasks, unless the tenant certainly has no due job of them."""
        notes = paused_task_notes(self.links, self.queue.name, depth)
        if not (count := set_aside.counts[stats.partition_key]):
            return notes if stats.ready or set_aside.at_most(stats) else []
        if count < set_aside.at_most(stats):
            text = ngettext(
                "At least %s of this tenant's scheduled jobs is on hold.",
                "At least %s of this tenant's scheduled jobs are on hold.",
                count,
            )
        else:
            text = ngettext(
                "%s of this tenant's scheduled jobs is on hold.",
                "%s of this tenant's scheduled jobs are on hold.",
                count,
            )
        return [format_html("{} {}", note, text % number(count)) for note in notes]

    def _last_hour_stats(self, key: str, tenant: TenantCounts | None) -> list[Stat]:
        url = partial(self.links.url, page="changelist", queue=self.queue.name, partition=key)
        stat = partial(Stat, hint=gettext("in the last hour"))
        waits = (tenant or TenantCounts()).waits
        seconds = tenant.worker_seconds if tenant and tenant.leases else None
        failed, completed = (tenant.failed, tenant.completed) if tenant else (None, None)
        return [
            stat(gettext("Median wait"), duration(waits.quantile(0.5))),
            stat(gettext("95th percentile wait"), duration(waits.quantile(0.95))),
            stat(gettext("Worker time"), duration(seconds)),
            stat(gettext("Failed jobs"), number(failed), url(FailedJob)),
            stat(gettext("Retries"), number(tenant.retried if tenant else None)),
            stat(gettext("Completed jobs"), number(completed), url(CompletedJob)),
        ]


def _time_left(estimate: Estimate | None) -> Stat:
    hint = ""
    if estimate is not None:
        hint = gettext("at %s jobs per minute") % number(round(estimate.per_second * 60, 1))
    return Stat(gettext("Estimated time left"), markup.time_left(estimate), hint=hint)
