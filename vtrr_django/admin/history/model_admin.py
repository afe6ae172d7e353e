"""The model admins for completed and failed jobs."""

from __future__ import annotations

import re
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.contrib import admin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.utils import quote, unquote
from django.contrib.admin.views.main import ERROR_FLAG, IGNORED_PARAMS, PAGE_VAR, SEARCH_VAR
from django.core.exceptions import BadRequest, PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect, QueryDict
from django.urls import URLPattern, path
from django.utils.html import format_html
from django.utils.module_loading import import_string
from django.utils.safestring import SafeString
from django.utils.translation import gettext, gettext_lazy

from vtrr_django.admin import markup, returning
from vtrr_django.admin.arguments import task_cell
from vtrr_django.admin.bulk import confirmation
from vtrr_django.admin.bulk.actions import ACTIONS, Action
from vtrr_django.admin.bulk.views import BulkActionView
from vtrr_django.admin.history import filters, job_detail
from vtrr_django.admin.history.changelist import (
    BEFORE_VAR,
    INVALID_FILTER,
    HistoryChangeList,
    parse_query,
)
from vtrr_django.admin.history.pagination import Position
from vtrr_django.admin.links import Links, admin_url
from vtrr_django.admin.outcomes import report_unchanged
from vtrr_django.admin.permissions import REQUEUE, SEE_PAYLOADS, ReadOnlyMixin, has_perm
from vtrr_django.admin.rendering import catch_outage, render
from vtrr_django.admin.search import Selection, allowed_lookups
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.execution.connections.web import outside_transactions
from vtrr_django.models import CompletedJob, FailedJob

if TYPE_CHECKING:
    _ModelAdmin = admin.ModelAdmin[Any]
elif apps.is_installed("unfold"):
    # django-unfold only shows the action button for its own model admins.
    _ModelAdmin = import_string("unfold.admin.ModelAdmin")
else:
    _ModelAdmin = admin.ModelAdmin


class HistoryAdmin(ReadOnlyMixin, _ModelAdmin):
    """A read-only admin for a table of finished jobs."""

    list_per_page = 50
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER
    sortable_by = ()
    ordering = ("-seq",)
    search_fields = ("id", "msg_id", "partition_key", "task_name")
    search_help_text = gettext_lazy(
        "Search by exact job ID, msg_id or tenant, or by part of a task name."
    )

    def lookup_allowed(self, lookup: str, value: str, request: Any = None) -> bool:
        return lookup in allowed_lookups(self.model)

    def get_urls(self) -> list[URLPattern]:
        urls: list[URLPattern] = super().get_urls()
        for url in urls:
            outside_transactions(url.callback)
        return urls

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[HistoryChangeList]:
        return HistoryChangeList

    @admin.display(description=gettext_lazy("Job"))
    def job(self, row: Any) -> str:
        return markup.clippable(format_html('<bdi dir="ltr">{}</bdi>', row.id), row.id)

    @admin.display(description=gettext_lazy("Queue"))
    def queue_name(self, row: Any) -> str:
        return markup.clippable(markup.name(row.queue), row.queue)

    @admin.display(description=gettext_lazy("Task"))
    def task(self, row: Any) -> str:
        return task_cell(row.task_name, getattr(row, "payload_start", None))

    @admin.display(description=gettext_lazy("Tenant"))
    def partition(self, row: Any) -> str:
        names: TenantNames = getattr(row, "tenant_names", TenantNames())
        return markup.clippable(names.html(row.partition_key), names.label(row.partition_key))

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list. If it omits older matches, explain that "select all" includes them."""
        view = partial(super().changelist_view, request, extra_context)
        response = catch_outage(self, request, request.GET.get("queue"), view)
        context = getattr(response, "context_data", None) or {}
        if "cl" in context and context["cl"].older_url:
            # Translators: This completes Django's link "Select all 10000 ...".
            context["module_name"] = gettext("listed jobs and all other matches")
            context["selection_note_all"] = gettext("All matching jobs selected")
        return response

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        return job_detail.find_job(self.model, object_id)

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        if not self.has_view_permission(request) or request.method not in ("GET", "HEAD"):
            raise PermissionDenied
        view = partial(self._job_page, request, unquote(object_id), extra_context or {})
        return catch_outage(self, request, unquote(object_id).partition(":")[0], view)

    def _job_page(self, request: HttpRequest, key: str, extra: dict[str, Any]) -> HttpResponse:
        job, links = self.get_object(request, key), Links(request, self.admin_site)
        list_url = f"{links.url(self.model, 'changelist')}?{_list_query(request)}".rstrip("?")
        if job is None:
            return job_detail.redirect_missing(request, links, self.model, key, list_url)
        context = {
            **job_detail.job_context(request, links, job),
            "list_url": list_url,
            "log_url": links.url(self.model, "history", quote(key)),
            "actions": [ACTIONS[name] for name in self.get_actions(request) if name in ACTIONS],
        }
        template = f"admin/vtrr_django/{self.opts.model_name}/change_form.html"
        return render(self, request, template, context | extra)

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        if not self.has_view_permission(request):
            raise PermissionDenied
        view = partial(super().history_view, request, object_id, extra_context)
        return catch_outage(self, request, unquote(object_id).partition(":")[0], view)


@admin.register(CompletedJob)
class CompletedJobAdmin(HistoryAdmin):
    """List and search completed jobs."""

    date_hierarchy = "completed_at"
    list_display = ("task", "partition", "queue_name", "completed", "ran", "worker", "job")
    list_filter = (
        filters.QueueFilter,
        filters.TaskFilter,
        filters.TenantFilter,
        filters.ParentFilter,
        ("completed_at", admin.DateFieldListFilter),
    )

    @admin.display(description=gettext_lazy("Worker"))
    def worker(self, row: CompletedJob) -> str:
        return markup.clippable_name(row.worker_id)

    @admin.display(description=gettext_lazy("Run time"))
    def ran(self, row: CompletedJob) -> str:
        return markup.duration(row.runtime)

    @admin.display(description=gettext_lazy("Completed at"))
    def completed(self, row: CompletedJob) -> str:
        return markup.absolute_time(row.completed_at)


@admin.register(FailedJob)
class FailedJobAdmin(HistoryAdmin):
    """List, search, requeue, copy and discard failed jobs."""

    search_help_text = gettext_lazy(
        "Search by exact job ID, msg_id or tenant, or by part of a task name or error."
    )
    date_hierarchy = "failed_at"
    list_display = ("task", "error_class_name", "partition", "queue_name", "failed", "job")
    list_filter = (
        filters.QueueFilter,
        filters.TaskFilter,
        filters.ErrorClassFilter,
        filters.MessageFilter,
        filters.TenantFilter,
        filters.ParentFilter,
        ("failed_at", admin.DateFieldListFilter),
    )
    actions = ["requeue", "copy", "discard"]

    def get_list_display(self, request: HttpRequest) -> Any:
        shown = list(self.list_display)
        if has_perm(request, SEE_PAYLOADS):
            shown[shown.index("error_class_name")] = "error"
        return shown

    @admin.display(description=gettext_lazy("Error class"))
    def error_class_name(self, row: FailedJob) -> str:
        return markup.clippable_name(row.error_class)

    @admin.display(description=gettext_lazy("Error"))
    def error(self, row: Any) -> SafeString:
        return markup.error(row.error_class, row.reason_start)

    @admin.display(description=gettext_lazy("Failed at"))
    def failed(self, row: FailedJob) -> str:
        return markup.absolute_time(row.failed_at)

    def has_requeue_permission(self, request: HttpRequest) -> bool:
        """Return whether the user can requeue, copy and discard failed jobs."""
        return self.has_view_permission(request) and has_perm(request, REQUEUE)

    @admin.action(description=ACTIONS["requeue"].label, permissions=["requeue"])
    def requeue(self, request: HttpRequest, queryset: Any) -> HttpResponse:
        return self._confirm(request, ACTIONS["requeue"])

    @admin.action(description=ACTIONS["copy"].label, permissions=["requeue"])
    def copy(self, request: HttpRequest, queryset: Any) -> HttpResponse:
        return self._confirm(request, ACTIONS["copy"])

    @admin.action(description=ACTIONS["discard"].label, permissions=["requeue"])
    def discard(self, request: HttpRequest, queryset: Any) -> HttpResponse:
        return self._confirm(request, ACTIONS["discard"])

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list, or confirm a bulk action without loading the list first."""
        action = ACTIONS.get(_submitted_action(request)) if request.method == "POST" else None
        if action is not None:
            view = partial(self._confirm, request, action)
            return catch_outage(self, request, request.GET.get("queue"), view)
        if returning.PAGE_VAR in request.GET:
            return returning.return_after_login(request, request.path)
        return super().changelist_view(request, extra_context)

    def change_view(
        self,
        request: HttpRequest,
        object_id: str,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show a job, or confirm an action on it."""
        if request.method == "POST" and (action := ACTIONS.get(_submitted_action(request))):
            queue = unquote(object_id).partition(":")[0]
            view = partial(self._confirm_one, request, action, queue)
            return catch_outage(self, request, queue, view)
        if run := re.fullmatch(r":([0-9]{1,18})", unquote(object_id)):
            # This is the link of a bulk action's log entry.
            return HttpResponseRedirect(admin_url(self.admin_site, "failedjob_progress", run[1]))
        return super().change_view(request, object_id, form_url, extra_context)

    def _confirm_one(self, request: HttpRequest, action: Action, queue: str) -> HttpResponse:
        if not self.has_requeue_permission(request):
            raise PermissionDenied
        try:
            selection = Selection.from_params(FailedJob, {"queue": queue})
            selection = replace(selection, seqs=_selected_seqs(request))
        except ValueError as error:
            raise BadRequest(str(error)) from error
        return confirmation.confirm(self, request, action, selection, _list_query(request))

    def _confirm(self, request: HttpRequest, action: Action) -> HttpResponse:
        if not self.has_requeue_permission(request):
            raise PermissionDenied
        # An ignored filter would select too many jobs, so this is stricter than the list.
        known = {*allowed_lookups(FailedJob), *IGNORED_PARAMS, PAGE_VAR, BEFORE_VAR, ERROR_FLAG}
        query = request.GET.copy()
        query.pop(returning.PAGE_VAR, None)
        if unknown := query.keys() - known:
            raise BadRequest(f"Unknown query parameter {min(unknown)!r}.")
        if "\0" in request.GET.get(SEARCH_VAR, ""):
            raise BadRequest("The search must not contain null characters.")
        try:
            selection, _ = parse_query(FailedJob, request)
            if request.POST.get("select_across") != "1":
                selection = replace(selection, seqs=_selected_seqs(request))
            elif ERROR_FLAG in request.GET:
                report_unchanged(request, INVALID_FILTER)
                return HttpResponseRedirect(request.path)
        except ValueError as error:
            raise BadRequest(str(error)) from error
        return confirmation.confirm(self, request, action, selection, query.urlencode())

    def get_urls(self) -> list[URLPattern]:
        view = self.admin_site.admin_view(BulkActionView.as_view(model_admin=self))
        outside_transactions(view)  # Each chunk must be committed separately.
        return [
            path("run/", view, name="vtrr_django_failedjob_run"),
            path("run/<int:number>/", view, name="vtrr_django_failedjob_progress"),
            *super().get_urls(),
        ]


def _list_query(request: HttpRequest) -> str:
    """Return the search and filters of the list from which a job's page was opened."""
    return QueryDict(request.GET.get("_changelist_filters", "")).urlencode()


def _selected_seqs(request: HttpRequest) -> tuple[int, ...]:
    """Return the rows that a form has selected, or raise ValueError."""
    return tuple(
        sorted({Position.parse(pk).seq for pk in request.POST.getlist(ACTION_CHECKBOX_NAME)})
    )


def _submitted_action(request: HttpRequest) -> str:
    """Return the submitted action. A page can have an action bar above and below the list."""
    actions, index = request.POST.getlist("action"), request.POST.get("index", "0")
    number = int(index) if index.isascii() and index.isdecimal() else 0
    return actions[number] if number < len(actions) else ""
