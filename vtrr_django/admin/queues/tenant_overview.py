"""The page of one tenant in all queues."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import task_cell
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.queues.base import AllQueuesView
from vtrr_django.admin.queues.explanation import badge_state
from vtrr_django.admin.queues.queue_list import job_counts
from vtrr_django.admin.queues.tenant_detail import requested_key
from vtrr_django.domain.job import JobInfo, PartitionStats
from vtrr_django.health.probe import Probe, overviews
from vtrr_django.health.status import queue_state, tenant_state
from vtrr_django.models import FailedJob
from vtrr_django.queues.explain import explain_job
from vtrr_django.queues.explain.snapshot import Snapshot

JOBS_PER_STATE: Final = 5


class TenantOverviewView(AllQueuesView):
    """Show the state and the next jobs of the tenant in the ``key`` query parameter."""

    def get(self, request: HttpRequest) -> HttpResponse:
        key = requested_key(request)
        self.names.load([key])
        probes = overviews(self.queues)
        rows = [self._queue_row(probe, key) for probe in probes]
        jobs = [job for row in rows for job in row["jobs"]]
        waiting = sum(stats.ready + stats.scheduled for row in rows if (stats := row["stats"]))
        context = {
            "title": gettext("Tenant %(tenant)s") % {"tenant": self.names.text(key)},
            "key_name": self.names.html(key),
            "probes": probes,
            "rows": rows,
            "jobs": jobs,
            "has_more_jobs": waiting > len(jobs),
        }
        return self.render("tenant.html", context)

    def _queue_row(self, probe: Probe, key: str) -> dict[str, Any]:
        name, now = probe.queue.name, probe.stats.now if probe.stats else None
        [stats] = probe.tenants(key, limit=1) or [PartitionStats(partition_key=key)]
        jobs: list[JobInfo] = []
        for state, count in (("ready", stats.ready), ("scheduled", stats.scheduled)):
            query = partial(probe.queue.jobs, state, partition_key=key, limit=JOBS_PER_STATE)
            if count and (page := probe.query_store(query, f"listing {state} jobs")):
                jobs += page.jobs
        known = None if probe.error else stats
        rows = [self._job_row(probe, job) for job in jobs]
        if jobs and not probe.error:
            probe.query_database(partial(_add_reasons, probe, jobs, rows), "explaining jobs")
        return {
            "queue": probe.queue,
            "url": self.links.tenant(name, key),
            "label": gettext("this tenant in queue %(queue)s") % {"queue": name},
            "stats": known,
            "state": markup.state_badge(tenant_state(known) if known else "unavailable"),
            "queue_state": markup.state_badge(queue_state(probe)),
            "counts": job_counts(self.links, name, known, key),
            "oldest": markup.elapsed_time(stats.oldest_ready_at, now),
            "failed_url": self.links.url(FailedJob, "changelist", queue=name, partition=key),
            "jobs": rows,
        }

    def _job_row(self, probe: Probe, job: JobInfo) -> dict[str, str]:
        payload = job.payload if has_perm(self.request, SEE_PAYLOADS) else None
        now = probe.stats.now if probe.stats else None
        return {
            "name": markup.name(job.id),
            "url": self.links.job(job.queue, job.id),
            "task": task_cell(job.task_name, payload),
            "queue": job.queue,
            "state": markup.state_badge(job.state.name.lower()),
            "enqueued": markup.relative_time(job.enqueued_at, now),
        }


def _add_reasons(probe: Probe, jobs: list[JobInfo], rows: list[dict[str, str]]) -> None:
    snapshot = Snapshot(probe.queue)
    snapshot.load_locks(jobs)
    for job, row in zip(jobs, rows, strict=True):
        explanation = explain_job(snapshot, job)
        row["state"] = markup.state_badge(badge_state(job, explanation))
        row["why"] = str(explanation)
