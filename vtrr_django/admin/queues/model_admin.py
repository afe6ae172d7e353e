"""The model admin for queues, and the URLs of its pages."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import unquote
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.urls import URLPattern, path

from vtrr_django.admin import markup
from vtrr_django.admin.links import Links, admin_url
from vtrr_django.admin.permissions import ReadOnlyMixin
from vtrr_django.admin.queues.actions import ActionView
from vtrr_django.admin.queues.base import configured_queue
from vtrr_django.admin.queues.batches import BatchDetailView, BatchListView
from vtrr_django.admin.queues.confirmations import (
    CancelView,
    ForceStopView,
    PauseTaskView,
    RequeueAllView,
    RunScheduleView,
)
from vtrr_django.admin.queues.erase import EraseView
from vtrr_django.admin.queues.job_detail import JobDetailView
from vtrr_django.admin.queues.job_list import JobListView
from vtrr_django.admin.queues.job_search import JobSearchView
from vtrr_django.admin.queues.lookup import LookupView
from vtrr_django.admin.queues.purge import PurgeView, TaskPurgeView
from vtrr_django.admin.queues.queue_detail import QueueDetailView
from vtrr_django.admin.queues.queue_list import queue_list_context
from vtrr_django.admin.queues.retries import RetryListView, RunRetriesView
from vtrr_django.admin.queues.run_now import RunNowView
from vtrr_django.admin.queues.schedules import ScheduleActionView
from vtrr_django.admin.queues.tasks import TaskListView
from vtrr_django.admin.queues.tenant_detail import TenantDetailView
from vtrr_django.admin.queues.tenant_overview import TenantOverviewView
from vtrr_django.admin.queues.tenant_settings import TenantSettingsView
from vtrr_django.admin.rendering import render
from vtrr_django.domain.formats import Formats, use_formats
from vtrr_django.execution.connections.web import outside_transactions
from vtrr_django.models import QueueState

if TYPE_CHECKING:
    _ModelAdmin = admin.ModelAdmin[QueueState]
else:
    _ModelAdmin = admin.ModelAdmin


@admin.register(QueueState)
class QueueStateAdmin(ReadOnlyMixin, _ModelAdmin):
    """Show and control the configured queues. Changes go through ``Queue``, never through forms."""

    def has_module_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request)

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        """Return an unsaved queue for its log, which stays readable after the queue is removed."""
        content_type = ContentType.objects.get_for_model(QueueState)
        if not LogEntry.objects.filter(content_type=content_type, object_id=object_id).exists():
            configured_queue(object_id)
        return QueueState(queue=object_id)

    def get_urls(self) -> list[URLPattern]:
        def url(route: str, view: Any, name: str) -> URLPattern:
            view = view.as_view(model_admin=self) if hasattr(view, "as_view") else view
            view = use_formats(Formats(markup.number, markup.local))(view)
            # With ATOMIC_REQUESTS, an outage would break the page that should report it.
            wrapped: Callable[..., HttpResponse] = outside_transactions(
                self.admin_site.admin_view(view)
            )
            return path(route, wrapped, name=f"vtrr_django_queuestate_{name}")

        return [
            url("", self.changelist_view, "changelist"),
            # A queue can be named "all", so no page of a queue may be "lookup" or "tenant".
            url("all/lookup/", LookupView, "lookup"),
            url("all/tenant/", TenantOverviewView, "tenant"),
            url("<slug:name>/", QueueDetailView, "detail"),
            url("<slug:name>/partition/", TenantDetailView, "partition"),
            url("<slug:name>/jobs/<slug:state>/", JobListView, "jobs"),
            url("<slug:name>/retries/", RetryListView, "retries"),
            url("<slug:name>/retries/run/", RunRetriesView, "run_retries"),
            url("<slug:name>/job/<str:quoted_id>/", JobDetailView, "job"),
            url("<slug:name>/job/<str:quoted_id>/force/", ForceStopView, "force_stop"),
            url("<slug:name>/search/", JobSearchView, "search"),
            url("<slug:name>/tasks/", TaskListView, "tasks"),
            url("<slug:name>/tasks/pause/", PauseTaskView, "pause_task"),
            url("<slug:name>/tasks/purge/", TaskPurgeView, "purge_task"),
            url("<slug:name>/batches/", BatchListView, "batches"),
            url("<slug:name>/batch/<str:batch_id>/", BatchDetailView, "batch"),
            url("<slug:name>/purge/", PurgeView, "purge"),
            url("<slug:name>/erase/", EraseView, "erase"),
            url("<slug:name>/schedule/", ScheduleActionView, "schedule"),
            url("<slug:name>/schedule/run/", RunScheduleView, "run_schedule"),
            url("<slug:name>/requeue/", RequeueAllView, "requeue"),
            url("<slug:name>/cancel/", CancelView, "cancel"),
            url("<slug:name>/do/configure/", TenantSettingsView, "configure"),
            url("<slug:name>/do/run_now/", RunNowView, "run_now"),
            url("<slug:name>/do/<slug:verb>/", ActionView, "do"),
            url("<slug:object_id>/history/", self.history_view, "history"),
            url("<slug:quoted_name>/change/", self.change_redirect, "change"),
        ]

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        if not self.has_view_permission(request):
            raise PermissionDenied
        context = queue_list_context(Links(request, self.admin_site)) | (extra_context or {})
        return render(self, request, "admin/vtrr_django/queuestate/queues.html", context)

    def change_redirect(self, request: HttpRequest, quoted_name: str) -> HttpResponseRedirect:
        """Redirect the admin log's links to the queue's page."""
        if not self.has_view_permission(request):
            raise PermissionDenied
        queue = configured_queue(unquote(quoted_name))
        return HttpResponseRedirect(admin_url(self.admin_site, "queuestate_detail", queue.name))
