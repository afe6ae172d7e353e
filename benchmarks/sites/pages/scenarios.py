"""The admin pages that are measured."""

from __future__ import annotations

import html
import re
from collections import ChainMap
from datetime import timedelta
from itertools import product
from typing import Any
from urllib.parse import urlencode, urljoin

from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.utils import quote
from django.utils import timezone

from benchmarks.sites.pages.data import ERRORS, OLD_ERROR, OLD_TASK, QUEUES, worker
from benchmarks.sites.pages.stats import mark_workers_active
from benchmarks.sites.pages.visitor import Visitor
from vtrr_django import get_queue
from vtrr_django.admin.links import quote_job_id
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.queue import Queue

APP = "/admin/vtrr_django/"
FAILED = f"{APP}failedjob/"
LARGEST, SMALLEST = "uploads", "exports"

COMBINATIONS = [
    *product(("queue", "tenant", "small tenant", "month", "oldest month"), ("task", "old task")),
    *product(("month", "oldest month"), ("small queue", "tenant", "search tenant")),
    *product(("queue", "year"), ("halfway",)),
    *product(("queue", "task"), ("search tenant",)),
    *product(("month", "tenant"), ("search task",)),
    ("parent", "task"),
    ("queue", "old error class"),
    ("queue", "old task", "halfway"),
    ("queue", "old task", "tenant"),
    ("queue", "task", "error class", "month"),
    ("queue", "task", "error class", "tenant"),
    ("task", "error class"),
]
"""The filters that are also applied together."""

CONFIRMED = (
    *("queue", "task", "tenant", "month", "old error class", "search task"),
    *("tenant and task", "task and error class", "queue and task and error class and tenant"),
)
"""The filters under which a bulk action's confirmation page is opened."""


def walk(visitor: Visitor, tenants: list[str]) -> None:
    """Open every page. ``tenants`` are those of the largest queue, the busiest first."""
    visitor.get("admin, index", "/admin/")
    visitor.get("admin, app", APP)
    _walk_queues(visitor, tenants)
    _walk_live_jobs(visitor, tenants)
    for model, timestamp in ((FailedJob, "failed_at"), (CompletedJob, "completed_at")):
        _walk_lists(visitor, model, _filters(model, timestamp, tenants))
        _walk_ended_jobs(visitor, model)
    _walk_bulk_actions(visitor, _filters(FailedJob, "failed_at", tenants))


def _walk_queues(visitor: Visitor, tenants: list[str]) -> None:
    base = f"{APP}queuestate/"
    here = f"{base}{LARGEST}/"
    mark_workers_active()
    visitor.get("queues", base)
    for name in (LARGEST, SMALLEST):
        visitor.get(f"queue {name}", f"{base}{name}/")
    for sort in ("ready", "leased", "errors", "share", "oldest", "p95", "lag", "seconds"):
        visitor.get(f"queue, by {sort}", here, o=f"-{sort}")
        mark_workers_active()
    for name, query in {
        "by key": {"o": "key"},
        "by key, backwards": {"o": "-key"},
        "page 2": {"p": "2"},
        "last page": {"p": str(-(-len(tenants) // 50))},
        "searched by a prefix": {"q": "tenant-00"},
        "searched, page 2 by lag": {"q": "tenant-00", "o": "-lag", "p": "2"},
        "searched for a key": {"q": tenants[-1]},
        "nothing found": {"q": "nobody"},
    }.items():
        visitor.get(f"queue, {name}", here, **query)
        mark_workers_active()
    mark_workers_active(idle=True)
    visitor.get("queue, idle workers", here)
    mark_workers_active()
    for name, key in {"largest": tenants[0], "smallest": tenants[-1], "unknown": "nobody"}.items():
        visitor.get(f"tenant, {name}", f"{here}partition/", key=key)
    visitor.get("tasks", f"{here}tasks/")
    visitor.get("jobs of a worker", f"{here}jobs/leased/", worker=worker(0))
    visitor.get("jobs of an unknown tenant", f"{here}jobs/ready/", partition=" no Body")
    visitor.get("batches", f"{here}batches/")
    visitor.get("batch", f"{here}batch/{get_queue(LARGEST).batches()[0].id}/")
    visitor.get("erase a tenant", f"{here}erase/", key=tenants[0])
    visitor.get("purge a queue", f"{here}purge/")
    visitor.get("purge a tenant", f"{here}purge/", key=tenants[0])
    visitor.get("history", f"{here}history/")
    visitor.get("history, page 2", f"{here}history/", p="2")


def _walk_live_jobs(visitor: Visitor, tenants: list[str]) -> None:
    base, queue = f"{APP}queuestate/{LARGEST}/", get_queue(LARGEST)
    for state in ("ready", "scheduled", "leased"):
        here, busiest = f"{base}jobs/{state}/", tenants[0]
        for name, query in {
            "": {},
            " of the largest tenant": {"partition": busiest},
            " of the smallest tenant": {"partition": tenants[-1]},
        }.items():
            text = visitor.get(f"{state} jobs{name}", here, **query)
            for page in (2, 3):
                onward = _link(text, "Next page", here)
                if onward is None:
                    break
                text = visitor.get(f"{state} jobs{name}, page {page}", onward)
        after = _halfway(queue, state)
        if after is not None:
            visitor.get(f"{state} jobs, halfway", here, after=after)
        first = queue.jobs(state, limit=1).jobs[0]
        visitor.get(f"{state} job", f"{base}job/{quote_job_id(first.id)}/")


def _halfway(queue: Queue, state: str) -> str | None:
    """Return the cursor of a page in the middle of a queue's jobs."""
    after = None
    for _ in range(getattr(queue.depth(), state) // 2000):
        after = queue.jobs(state, after=after, limit=1000).next
    return after


def _filters(model: Any, timestamp: str, tenants: list[str]) -> dict[str, dict[str, str]]:
    """Return the query parameters of each filter, with common and rare values."""
    oldest, newest = model.objects.earliest("seq"), model.objects.latest("seq")
    middle = model.objects.filter(seq__gte=(oldest.seq + newest.seq) // 2).earliest("seq")
    child = model.objects.filter(parent_id__isnull=False).latest("seq")
    now = timezone.localtime(getattr(newest, timestamp))

    def date(row: Any, *parts: str) -> dict[str, str]:
        at = timezone.localtime(getattr(row, timestamp))
        return {f"{timestamp}__{part}": str(getattr(at, part)) for part in parts}

    filters = {
        "all": {},
        "sorted": {"o": "-3"},
        "halfway": {"before": f"{middle.seq}~{getattr(middle, timestamp).isoformat()}"},
        "queue": {"queue": LARGEST},
        "small queue": {"queue": SMALLEST},
        "task": {"task": QUEUES[LARGEST].tasks[0]},
        "old task": {"task": OLD_TASK},
        "tenant": {"partition": tenants[0]},
        "small tenant": {"partition": tenants[-1]},
        "parent": {"parent": child.parent_id},
        "year": date(newest, "year"),
        "month": date(newest, "year", "month"),
        "day": date(newest, "year", "month", "day"),
        "oldest month": date(oldest, "year", "month"),
        "past 30 days": {
            f"{timestamp}__gte": str(now - timedelta(days=30)),
            f"{timestamp}__lt": str(now + timedelta(days=1)),
        },
        "search id": {"q": oldest.id},
        "search msg_id": {"q": oldest.msg_id},
        "search tenant": {"q": tenants[0]},
        "search task": {"q": QUEUES[LARGEST].tasks[0]},
        "search part of a task": {"q": "tasks.s"},
        "search without a match": {"q": "no such thing"},
    }
    if model is FailedJob:
        filters["error class"] = {"error_class": ERRORS[0][0]}
        filters["old error class"] = {"error_class": OLD_ERROR}
    for names in COMBINATIONS:
        if filters.keys() >= set(names):
            filters[" and ".join(names)] = dict(ChainMap(*(filters[name] for name in names)))
    return filters


def _walk_lists(visitor: Visitor, model: Any, filters: dict[str, dict[str, str]]) -> None:
    kind = model._meta.model_name.removesuffix("job")
    here = f"{APP}{kind}job/"
    for name, query in filters.items():
        text = visitor.get(f"{kind}, {name}", here, **query)
        if pages := [int(page) for page in re.findall(r"[?&;]p=(\d+)", text)]:
            visitor.get(f"{kind}, {name}, last page", here, **query, p=str(max(pages)))
        if older := _link(text, "(?:Show|Search) older jobs", here):
            visitor.get(f"{kind}, {name}, older jobs", older)


def _walk_ended_jobs(visitor: Visitor, model: Any) -> None:
    kind = model._meta.model_name.removesuffix("job")
    made = model.objects.filter(parent_id__isnull=False).latest("seq")
    for name, row in {
        "with a parent": made,
        "with children": model.objects.filter(id=made.parent_id).first(),
        "oldest": model.objects.earliest("seq"),
    }.items():
        if row is None:
            continue
        here = f"{APP}{kind}job/{quote(f'{row.queue}:{row.id}')}/"
        in_queue = f"{APP}queuestate/{row.queue}/job/{quote_job_id(row.id)}/"
        visitor.get(f"{kind} job, {name}", f"{here}change/")
        visitor.get(f"{kind} job, {name}, under its queue", in_queue)
    visitor.get(f"{kind} job, history", f"{here}history/")


def _walk_bulk_actions(visitor: Visitor, filters: dict[str, dict[str, str]]) -> None:
    """Open the confirmation pages. Then start to requeue all jobs, and open the progress page."""
    ticked = list(FailedJob.objects.order_by("-seq").values_list("seq", flat=True)[:50])
    form = {"action": "requeue", "index": "0", ACTION_CHECKBOX_NAME: ticked}
    visitor.post("confirm requeue, selected jobs", FAILED, form)
    form["select_across"] = "1"
    for action in ("copy", "discard"):
        visitor.post(f"confirm {action}, all", FAILED, form | {"action": action})
    for name in CONFIRMED:
        visitor.post(f"confirm requeue, {name}", f"{FAILED}?{urlencode(filters[name])}", form)
    text = visitor.post("confirm requeue, all", FAILED, form)
    [signed] = re.findall(r'name="run" value="([^"]*)"', text)
    started = visitor.client.post(f"{FAILED}run/", {"run": signed})
    visitor.get("progress of a bulk action", started.headers["Location"])


def _link(text: str, label: str, here: str) -> str | None:
    """Return the URL of the link with a label."""
    found = re.search(rf'<a href="([^"]*)"[^>]*>{label}</a>', text)
    return urljoin(here, html.unescape(found[1])) if found else None
