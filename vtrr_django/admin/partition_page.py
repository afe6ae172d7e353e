"""The page of one partition: how it stands, and its settings."""

from __future__ import annotations

from typing import Any

from django.http import Http404, HttpRequest, HttpResponse
from django.utils.translation import gettext

from vtrr_django.admin.buttons import partition_buttons
from vtrr_django.admin.markup import LONGEST_NAME, NOTHING, duration, number, state_label
from vtrr_django.admin.permissions import STEER
from vtrr_django.admin.queue_pages import Fact
from vtrr_django.admin.tenant_hints import unknown_tenant_notes
from vtrr_django.admin.tenants import Row, rows_of
from vtrr_django.admin.visit import Visit
from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.values import check_partition_key
from vtrr_django.exceptions import ConfigurationError, ValidationError
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.overview import TROUBLE
from vtrr_django.queues.queue import Queue
from vtrr_django.stats.reader import Tenant
from vtrr_django.tasks.validation import declared_shares


def partition(model_admin: Any, request: HttpRequest, name: str) -> HttpResponse:
    """Show one partition, which ``key`` in the query names, and what steers it."""
    visit = Visit(model_admin, request, name)
    key = request.GET.get("key", "")
    try:
        check_partition_key(key, "key", required=False)
    except ValidationError as error:
        raise Http404(str(error)) from error
    row, trouble, history_trouble, notes = _look(visit, key)
    stats = row.stats
    if not (trouble or history_trouble or stats.ready or stats.scheduled or stats.leased):
        notes += unknown_tenant_notes(visit.queue, key)
    visit.names.load([key])
    return visit.render(
        "partition.html",
        gettext("Tenant %(tenant)s") % {"tenant": visit.names.text(key)},
        {
            "key": key,
            "key_name": visit.names.html(key),
            "key_is_long": len(key) > LONGEST_NAME,
            "trouble": trouble,
            "history_trouble": history_trouble,
            "notes": notes,
            "state": "" if trouble else row.state,
            "state_label": state_label(row.state),
            "facts": [*_live(visit, row, trouble), *_past(visit, row, history_trouble)],
            "buttons": [] if trouble else partition_buttons(visit, name, stats),
            "may_steer": visit.may(STEER) and not trouble,
            "share": repr(stats.share).removesuffix(".0"),
            "limit": "" if stats.limit is None else str(stats.limit),
            "share_url": visit.links.to("do", name, "share"),
            "limit_url": visit.links.to("do", name, "limit"),
        },
    )


def _look(visit: Visit, key: str) -> tuple[Row, str, str, list[str]]:
    """Return the partition, what kept the store and the history from telling of it, and more."""
    queue, trouble, history_trouble = visit.queue, "", ""
    now, found, past = None, [], {}
    notes: list[str] = []
    try:
        now, found = queue.depth().now, queue.partitions(key)
        if not found:
            found, notes = _as_declared(queue, key)
    except (*TROUBLE, ValidationError) as error:
        trouble = str(error)
    try:
        past = queue.figures.tenants([key])
    except TROUBLE as error:
        history_trouble = str(error)
    found = found or [PartitionStats(partition_key=key)]
    [row] = rows_of(queue, found, past, now)
    return row, trouble, history_trouble, notes


def _as_declared(queue: Queue, key: str) -> tuple[list[PartitionStats], list[str]]:
    """Return a partition that has neither jobs nor settings of its own, and what to say of it."""
    share, notes = 1.0, []
    try:
        share = declared_shares(queue.config.shares, [key]).get(key, 1.0)
    except (ConfigurationError, ValidationError):  # what it says may quote anything
        notes.append(
            gettext(
                "The SHARES setting failed for this tenant, so its share is shown as 1. You can "
                "still pause the tenant or change its settings."
            )
        )
    limit = queue.config.default_limit
    return [PartitionStats(partition_key=key, share=share, limit=limit)], notes


def _live(visit: Visit, row: Row, trouble: str) -> list[Fact]:
    stats, links, name = row.stats, visit.links, visit.queue.name
    if trouble:
        return []
    limit = gettext("No limit") if stats.limit is None else number(stats.limit)
    counts = [("ready", stats.ready), ("scheduled", stats.scheduled), ("leased", stats.leased)]
    return [
        *(
            Fact(
                label=state_label(state),
                value=number(n),
                url=links.jobs(name, state, row.key) if n else None,
            )
            for state, n in counts
        ),
        Fact(label=gettext("Share"), value=number(stats.share)),
        Fact(label=gettext("Concurrency limit"), value=limit),
        Fact(label=gettext("Oldest ready job"), value=duration(row.oldest_wait)),
        Fact(label=gettext("Virtual time lead"), value=number(round(stats.lag, 2))),
    ]


def _past(visit: Visit, row: Row, trouble: str) -> list[Fact]:
    past: Tenant = row.past
    links, query = visit.links, {"queue": visit.queue.name, "partition": row.key}
    hour = gettext("in the last hour")
    return [
        Fact(label=gettext("Median wait"), value=duration(row.wait(0.5)), about=hour),
        Fact(label=gettext("95th percentile wait"), value=duration(row.p95), about=hour),
        Fact(
            label=gettext("Worker time"),
            value=duration(past.worker_seconds) if past.leases else NOTHING,
            about=hour,
        ),
        Fact(
            label=gettext("Failures"),
            value=number(None if trouble else past.failed),
            url=links.ended(FailedJob, **query),
            about=hour,
        ),
        Fact(
            label=gettext("Completions"),
            value=number(None if trouble else past.completed),
            url=links.ended(CompletedJob, **query),
            about=hour,
        ),
    ]
