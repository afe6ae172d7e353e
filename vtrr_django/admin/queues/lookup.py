"""The search for a tenant or a job ID in all queues."""

from __future__ import annotations

from functools import partial
from typing import Final

from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.queues.base import AllQueuesView
from vtrr_django.admin.tenant_names import keys_in_label
from vtrr_django.conf import get_settings
from vtrr_django.domain.values import check_lookup_id
from vtrr_django.exceptions import ValidationError
from vtrr_django.health.probe import MAX_TENANTS, Probe, ProbeSession
from vtrr_django.models import QueueState
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.reports.job_search import find_celery_task
from vtrr_django.queues.reports.tenant_lookup import (
    closest_key,
    is_valid_key,
    known_keys,
    recorded_keys,
)
from vtrr_django.queues.stats.counts import OTHER_TENANTS

MAX_LISTED: Final = 50


class LookupView(AllQueuesView):
    """List the matches for the ``q`` query parameter, or redirect to the only one."""

    def get(self, request: HttpRequest) -> HttpResponse:
        if not (query := request.GET.get("q", "")):
            return HttpResponseRedirect(self.links.url(QueueState, "changelist"))
        session = ProbeSession(is_page=True)
        probes = [Probe(queue, session) for queue in self.queues]
        keys = dict.fromkeys(key for probe in probes for key in _tenant_keys(probe, query))
        if get_settings().tenant_names is not None and query.strip() not in keys:
            keys |= dict.fromkeys(key for probe in probes for key in _former_keys(probe))
        self.names.load(keys)
        matches = self.names.search(keys, query)
        tenants = {
            self.links.tenant_overview(key): self.names.html(key) for key in matches[:MAX_LISTED]
        }
        jobs = {
            self.links.job(probe.queue.name, job_id): (markup.name(job_id), probe.queue.name)
            for probe in probes
            if (job_id := _find_job_id(probe, query.strip(), may_scan=not matches))
        }
        urls = [*jobs, *tenants]
        # An unavailable store may have the match that the user wants.
        if len(urls) == 1 and not any(probe.error or probe.history_error for probe in probes):
            return HttpResponseRedirect(urls[0])
        context = {
            "title": gettext("Find a tenant or job"),
            "query": query,
            "probes": probes,
            "jobs": jobs,
            "tenants": tenants,
            "has_more_tenants": len(matches) > MAX_LISTED,
            "suggestion": "" if urls else markup.did_you_mean(closest_key(query, keys)),
        }
        return self.render("lookup.html", context)


def _tenant_keys(probe: Probe, query: str) -> list[str]:
    """Return a queue's busiest and recent tenants, and any other with exactly this key."""
    exact = list(filter(is_valid_key, {query, query.strip(), *keys_in_label(query)}))
    tenants = probe.tenants(limit=MAX_TENANTS)
    if len(tenants) == MAX_TENANTS:
        tenants += [tenant for key in exact for tenant in probe.tenants(key, limit=1)]
    keys = [tenant.partition_key for tenant in tenants]
    keys += probe.query_database(probe.queue.figures.tenants, "reading statistics") or ()
    if exact:
        keys += probe.query_database(partial(known_keys, probe.queue, exact), "finding keys") or ()
    return [key for key in keys if key != OTHER_TENANTS]


def _former_keys(probe: Probe) -> list[str]:
    """Return the tenants in a queue's history, one of which may have the name that was typed."""
    return sorted(probe.query_database(partial(recorded_keys, probe.queue), "listing keys") or ())


def _find_job_id(probe: Probe, text: str, *, may_scan: bool) -> str | None:
    """Return this ID if the queue has the job, or that of the job it was merged into."""
    try:
        check_lookup_id(text, "q")
    except ValidationError:
        return None
    if probe.query_database(partial(unsent.tenants, probe.queue, [text]), "finding an unsent job"):
        return text
    # find() reads both the store and the database, and an outage must count against the right one.
    if probe.query_store(partial(probe.queue.job, text), "finding a job"):
        return text
    query = partial(probe.queue.find, text)
    job = None if probe.error else probe.query_database(query, "finding a finished job")
    if may_scan and not (job or probe.error or probe.history_error):
        job = probe.query_store(partial(find_celery_task, probe.queue, text), "finding a task")
    return job.id if job else None
