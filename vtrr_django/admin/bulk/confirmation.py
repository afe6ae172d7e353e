"""The confirmation page of a bulk action. Its form carries the action as a signed token."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from django.contrib import messages
from django.core import signing
from django.db.models import Count, F, Max, Value
from django.db.models.functions import Coalesce
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.translation import gettext, ngettext

from vtrr_django.admin import markup
from vtrr_django.admin.bulk.actions import (
    Action,
    cancelled_message,
    cancelled_notice,
    skip_reason,
    skipped_message,
)
from vtrr_django.admin.history_queries import queue_names, recent_names
from vtrr_django.admin.links import job_key
from vtrr_django.admin.markup import number
from vtrr_django.admin.permissions import SEE_PAYLOADS, has_perm
from vtrr_django.admin.rendering import render
from vtrr_django.admin.returning import current_page
from vtrr_django.admin.search import Selection
from vtrr_django.admin.selected_jobs import describe_jobs
from vtrr_django.models import BulkAction, FailedJob
from vtrr_django.queues.batches.cancelled_jobs import is_cancelled

SALT: Final = "vtrr_django.admin.bulk.confirmation"
MAX_AGE: Final = 24 * 3600
MAX_LISTED_IDS: Final = 20


def confirm(
    model_admin: Any, request: HttpRequest, action: Action, selection: Selection, list_query: str
) -> HttpResponse:
    """Count the selected jobs and ask for confirmation. Nothing is saved yet.

    ``list_query`` has the search and filters of the list to show afterwards.
    """
    alias, queues = selection.database, None
    names: list[str] = []
    if selection.term:
        queues = queue_names(FailedJob, alias)
        tasks, error_classes = recent_names(FailedJob, alias, selection.queue)
        names += [*tasks, *error_classes]
        may_see = has_perm(request, SEE_PAYLOADS)
        selection = selection.resolve_search(FailedJob, tasks, queues, messages=may_see)
    if action.skips_cancelled and len(selection.seqs or ()) != 1:
        cancelled = selection.rows(FailedJob, queues).filter(is_cancelled()).count()
        selection = replace(selection, cancelled=cancelled)
    rows = selection.rows(FailedJob, queues)
    # If rows must be read, Coalesce makes MariaDB scan the table instead of the queue index.
    name = Coalesce("queue", Value("")) if selection.needs_scan else F("queue")
    groups = sorted(rows.annotate(name=name).values_list("name").annotate(Count("seq"), Max("seq")))
    excluded = {queue: n for queue, n, _ in groups if skip_reason(queue, alias)}
    selected = {queue: n for queue, n, _ in groups if queue not in excluded}
    if not selected:
        for queue, n in excluded.items():
            messages.error(request, f"{skipped_message(n)} {skip_reason(queue, alias)}")
        if selection.cancelled:
            messages.warning(request, cancelled_message(selection.cancelled))
        elif not excluded:
            messages.info(request, gettext("No failed jobs match the selection."))
        return HttpResponseRedirect(current_page(request))

    total = sum(selected.values())
    public = _without_messages(selection, names)
    descriptions = {one: _describe(one, total, rows, excluded) for one in {selection, public}}
    fields = {
        "key": secrets.token_urlsafe(9),
        "action": action.name,
        "user": str(request.user.pk),
        "selection": selection.to_json(),
        "description": descriptions[public],
        "list_query": list_query,
        "selected": selected,
        "excluded": excluded,
        "last_seq": max(seq for queue, _, seq in groups if queue in selected),
    }
    context = {
        "title": action.label,
        "action": action,
        "confirm": action.confirm(total),
        "description": descriptions[selection],
        "jobs": describe_jobs(request, _ticked(selection, rows, excluded)),
        "list_query": list_query,
        "back_url": current_page(request),
        "counts": [(queue, number(n)) for queue, n in selected.items()],
        "excluded": [(n, number(n), skip_reason(queue, alias)) for queue, n in excluded.items()],
        "cancelled": selection.cancelled and cancelled_notice(selection.cancelled),
        "token": signing.dumps(fields, salt=SALT, compress=True),
    }
    return render(model_admin, request, "vtrr_django/admin/bulk_confirm.html", context)


def read(request: HttpRequest) -> BulkAction:
    """Return the unsaved action that a form confirms, or raise BadSignature."""
    return BulkAction(**signing.loads(request.POST.get("run", ""), salt=SALT, max_age=MAX_AGE))


def _ticked(selection: Selection, rows: Any, excluded: Mapping[str, int]) -> list[FailedJob]:
    """Return the jobs that were selected one by one, in the list's order."""
    if selection.seqs is None:
        return []
    return list(rows.exclude(queue__in=excluded).defer("traceback").order_by("-seq"))


def _without_messages(selection: Selection, names: list[str]) -> Selection:
    """Hide text from an error's message, because reading the log doesn't need ``see_payloads``."""

    def shown(text: str) -> str:
        text = text.strip()
        is_public = text.isdecimal() or any(text.lower() in name.lower() for name in names)
        return text if is_public else gettext("(hidden)")

    term = shown(selection.term) if selection.search_messages else selection.term
    return replace(selection, term=term, message=selection.message and shown(selection.message))


def _describe(selection: Selection, total: int, rows: Any, excluded: Mapping[str, int]) -> str:
    jobs = ngettext("%s failed job", "%s failed jobs", total) % number(total)
    if selection.seqs is not None:
        rows = rows.exclude(queue__in=excluded).order_by("seq").values_list("queue", "id")
        ids = markup.listing([job_key(*row) for row in rows[:MAX_LISTED_IDS]], total)
        return gettext("%(jobs)s, listed by queue and ID: %(ids)s") % {"jobs": jobs, "ids": ids}
    parts = selection.describe()
    if n := sum(excluded.values()):
        text = ngettext("excluding %s skipped job", "excluding %s skipped jobs", n)
        parts.append(text % number(n))
    filters = ", ".join(parts) or gettext("no filters")
    return f"{jobs} ({filters})"
