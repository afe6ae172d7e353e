"""The lists of a queue's ready, scheduled and running jobs."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.html import format_html
from django.utils.translation import gettext, gettext_lazy

from vtrr_django.admin import markup
from vtrr_django.admin.arguments import task_cell
from vtrr_django.admin.history.job_detail import retries_used
from vtrr_django.admin.markup import number, state_label
from vtrr_django.admin.permissions import PURGE, SEE_PAYLOADS, STEER, has_perm
from vtrr_django.admin.queues.base import QueueView
from vtrr_django.admin.queues.locks import held_ids
from vtrr_django.admin.queues.progress import progress_cells, stop_badge
from vtrr_django.domain.job import JobInfo, JobPage
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError
from vtrr_django.queues.inspect import MAX_PER_PAGE
from vtrr_django.queues.reports.paused_jobs import is_waiting, paused_ids

PER_PAGE: Final = 50
MAX_SEARCHED: Final = 2000
MAX_EMPTY_PAGES: Final = 100

_EPOCH = datetime.fromtimestamp(0, UTC)

_TITLES: Final = {
    "ready": gettext_lazy("Ready jobs"),
    "scheduled": gettext_lazy("Scheduled jobs"),
    "leased": gettext_lazy("Running jobs"),
}


class BaseJobListView(QueueView):
    """A list of live jobs.

    Attributes:
        key: The tenant to list, or None for all tenants.
        paused: The IDs of the listed jobs whose queue, tenant or task is paused.
    """

    key: str | None = None
    paused: Collection[str] = ()

    def read_key(self) -> list[str]:
        """Set ``key`` from the query string, and return any notes about it."""
        typed = self.request.GET.get("partition", "")
        self.key = typed or None  # After an error, the filter keeps what was typed.
        self.key = self.filtered_key()
        if typed != typed.strip() == (self.key or ""):
            return [gettext("The spaces around the tenant key were ignored.")]
        return []

    def list_context(self, state: str, jobs: Sequence[JobInfo]) -> dict[str, Any]:
        """Load the tenants' names, and return the tabs, the filter and the allowed actions."""
        name, key = self.queue.name, self.key
        self.names.load([key, *(job.partition_key for job in jobs)])
        tabs = [(tab, state_label(tab), self.links.jobs(name, tab, key)) for tab in _TITLES]
        return {
            "state": state,
            "tabs": [*tabs, ("retries", gettext("Retries"), self.links.retries(name, key))],
            "key": key,
            "key_name": None if key is None else self.names.html(key),
            "key_url": None if key is None else self.links.tenant(name, key),
            "may_cancel": state != "leased" and has_perm(self.request, PURGE),
            "may_run": state in ("scheduled", "retries") and has_perm(self.request, STEER),
        }

    def row(self, job: JobInfo, cells: dict[str, str]) -> dict[str, Any]:
        """Return the columns that every list has, followed by ``cells``."""
        see_payloads = has_perm(self.request, SEE_PAYLOADS)
        return {
            "id": job.id,
            "name": markup.name(job.id),
            "url": self.links.job(self.queue.name, job.id),
            "task": task_cell(job.task_name, job.payload if see_payloads else None),
            "tenant": self.names.html(job.partition_key),
            "tenant_url": self.links.tenant(self.queue.name, job.partition_key),
            "cells": cells,
            "paused": job.id in self.paused and markup.state_badge("paused"),
        }


class JobListView(BaseJobListView):
    """Show one page of jobs, using the engine's cursor."""

    def get(self, request: HttpRequest, state: str) -> HttpResponse:
        if state not in _TITLES:
            raise Http404(gettext("Unknown job state: %(state)s") % {"state": state})
        queue, after, notes = self.queue, request.GET.get("after") or None, []
        worker = request.GET.get("worker", "") if state == "leased" else ""
        try:
            notes = self.read_key()
            if worker:
                page = self._jobs_of_worker(worker, self.key, after)
            else:
                page = self._next_jobs(state, after)
            may_be_mistyped = self.key and not page.jobs  # Only that check needs the counts.
            depth = queue.engine.depth() if may_be_mistyped else queue.engine.status()
            message = ""
            self.paused = paused_ids(queue, depth, filter(is_waiting, page.jobs))
        except (*OUTAGE_ERRORS, ValidationError) as error:
            page, depth, message = JobPage(jobs=[]), None, str(error)
        if self.key and depth and not page.jobs:
            notes += self.unknown_tenant_notes(self.key, depth)
        context = self.list_context(state, page.jobs)
        running = {job.id: job.enqueued_at for job in page.jobs if job.state is State.LEASED}
        progress = progress_cells(self, running)
        now, held = depth.now if depth else None, held_ids(self, page.jobs)
        url = partial(self.links.jobs, queue.name)
        here = partial(url, state, self.key, **({"worker": worker} if worker else {}))
        context |= {
            "title": _TITLES[state],
            "all_url": url(state),
            "worker": worker and markup.name(worker),
            "all_workers_url": url(state, self.key),
            "first_url": here() if "after" in request.GET else "",
            "next_url": page.next and here(after=page.next),
            "error": message,
            "notes": notes,
            "jobs": [self._row(job, now, progress, job.id in held) for job in page.jobs],
        }
        return self.render("jobs.html", context)

    def _next_jobs(self, state: str, after: str | None) -> JobPage:
        """Skip empty pages. Redis finds a tenant's scheduled jobs by reading everyone's."""
        for _ in range(MAX_EMPTY_PAGES):
            page = self.queue.jobs(state, partition_key=self.key, after=after, limit=PER_PAGE)
            if page.jobs or (after := page.next) is None:
                break
        return page

    def _jobs_of_worker(self, worker: str, key: str | None, after: str | None) -> JobPage:
        """Search the running jobs, because no store indexes them by worker."""
        jobs: list[JobInfo] = []
        for _ in range(MAX_SEARCHED // MAX_PER_PAGE):
            page = self.queue.jobs("leased", partition_key=key, after=after, limit=MAX_PER_PAGE)
            jobs += [job for job in page.jobs if job.worker_id == worker]
            if (after := page.next) is None or len(jobs) >= PER_PAGE:
                break
        return JobPage(
            jobs=sorted(jobs, key=lambda job: (job.leased_at or _EPOCH, job.id)), next=after
        )

    def _row(
        self, job: JobInfo, now: datetime | None, progress: dict[str, str], is_held: bool
    ) -> dict[str, Any]:
        cells, options = {}, load_options(job.payload)
        if job.state is State.LEASED:
            cells[gettext("Run time")] = markup.elapsed_time(job.leased_at, now)
            if progress:
                cells[gettext("Progress")] = progress.get(job.id, markup.EMPTY)
            url = self.links.jobs(self.queue.name, "leased", worker=job.worker_id or "")
            link = format_html(
                '<a href="{}" class="vtrr-wraps">{}</a>', url, markup.long_name(job.worker_id)
            )
            cells[gettext("Worker")] = link if job.worker_id else markup.EMPTY
            cells[gettext("Lease expires")] = markup.relative_time(job.lease_expires_at, now)
            if now and job.lease_expires_at and job.lease_expires_at < now:
                cells[gettext("Run time")] = markup.state_badge("expired")
        elif job.is_set_aside:
            cells[gettext("Due")] = markup.EMPTY
        elif is_held:
            cells[gettext("Due")] = markup.state_badge("locked")
        elif job.state is State.SCHEDULED:
            cells[gettext("Due")] = markup.relative_time(job.ready_at, now)
        else:
            cells[gettext("Wait time")] = markup.elapsed_time(job.ready_at, now)
        if job.state is not State.LEASED:
            cells[gettext("Priority")] = number(job.priority)
            cells[gettext("Weight")] = number(job.weight)
        cells[gettext("Retries used")] = number(retries_used(job, options))
        cells[gettext("Expired leases")] = number(job.timeouts)
        return self.row(job, cells) | {"stop_requested": stop_badge(options, job.enqueued_at)}
