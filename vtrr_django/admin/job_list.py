"""The jobs of a queue that wait or run, page by page."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext, gettext_lazy

from vtrr_django.admin.links import partition_query, with_query
from vtrr_django.admin.markup import name, number, relative, since, state_label
from vtrr_django.admin.permissions import PURGE
from vtrr_django.admin.tenant_hints import unknown_tenant_notes
from vtrr_django.admin.visit import Visit
from vtrr_django.domain.job import JobInfo, JobPage
from vtrr_django.domain.states import State
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.overview import TROUBLE
from vtrr_django.queues.tenant_lookup import strip_key

PER_PAGE: Final = 50

STATES: Final = ("ready", "scheduled", "leased")

_TITLES: Final = {
    "ready": gettext_lazy("Ready jobs"),
    "scheduled": gettext_lazy("Scheduled jobs"),
    "leased": gettext_lazy("Running jobs"),
}

_HEADS: Final = {
    "ready": [gettext_lazy("Wait time")],
    "scheduled": [gettext_lazy("Due")],
    "leased": [gettext_lazy("Run time"), gettext_lazy("Lease expires"), gettext_lazy("Worker")],
}


def jobs(model_admin: Any, request: HttpRequest, name: str, state: str) -> HttpResponse:
    """Show a page of the jobs in one state."""
    if state not in STATES:
        raise Http404(gettext("Unknown job state: %(state)s") % {"state": state})
    visit = Visit(model_admin, request, name)
    key = typed = "" if "none" in request.GET else request.GET.get("partition") or None
    queue, after = visit.queue, request.GET.get("after") or None
    try:
        if typed:
            key = strip_key(queue, typed) or None
        page = queue.jobs(state, partition_key=key, after=after, limit=PER_PAGE)
        now, trouble = queue.depth().now, ""
    except (*TROUBLE, ValidationError) as error:
        page, now, trouble = JobPage(jobs=[]), None, str(error)
    notes = [] if key == typed else [gettext("The spaces around the tenant key were ignored.")]
    if key and not page.jobs and not trouble:
        notes += unknown_tenant_notes(queue, key)
    visit.names.load([key, *(job.partition_key for job in page.jobs)])
    links = visit.links
    onward = ""
    if page.next is not None:
        onward = with_query(
            links.to("jobs", name, state), {**partition_query(key), "after": page.next}
        )
    return visit.render(
        "jobs.html",
        str(_TITLES[state]),
        {
            "state": state,
            "states": [(one, state_label(one), links.jobs(name, one, key)) for one in STATES],
            "key": key,
            "key_name": None if key is None else visit.names.html(key),
            "key_url": None if key is None else links.partition(name, key),
            "all_url": links.jobs(name, state),
            "first_url": links.jobs(name, state, key) if "after" in request.GET else "",
            "next_url": onward,
            "trouble": trouble,
            "notes": notes,
            "heads": [*_HEADS[state], gettext("Retries used"), gettext("Expired leases")],
            "jobs": [_line(visit, job, now) for job in page.jobs],
            "may_cancel": state != "leased" and visit.may(PURGE) and bool(page.jobs),
            "cancel_url": links.to("do", name, "cancel"),
        },
    )


def _line(visit: Visit, job: JobInfo, now: datetime | None) -> dict[str, Any]:
    cells = [number(job.delivery_count), number(job.timeouts)]
    if job.state is State.LEASED:
        cells = [
            since(job.leased_at, now),
            relative(job.lease_expires_at, now),
            name(job.worker_id),
            *cells,
        ]
    elif job.state is State.SCHEDULED:
        cells = [relative(job.ready_at, now), *cells]
    else:
        cells = [since(job.ready_at, now), *cells]
    return {
        "id": job.id,
        "name": name(job.id),
        "url": visit.links.job(visit.queue.name, job.id),
        "task": name(job.task_name),
        "partition": visit.names.html(job.partition_key),
        "partition_url": visit.links.partition(visit.queue.name, job.partition_key),
        "priority": number(job.priority),
        "weight": number(job.weight),
        "cells": cells,
    }
