"""The base classes of the views that are about one queue or all of them."""

from __future__ import annotations

from typing import Any

from django.core.exceptions import PermissionDenied
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.links import Links
from vtrr_django.admin.permissions import has_perm
from vtrr_django.admin.rendering import AdminView, render
from vtrr_django.admin.tenant_names import TenantNames
from vtrr_django.admin.tenant_search import find_named_tenant
from vtrr_django.domain.job import QueueStats
from vtrr_django.exceptions import OUTAGE_ERRORS, ConfigurationError
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.tenant_lookup import check_quiet_tenant, strip_key


def configured_queue(name: str) -> Queue:
    """Return a queue, or raise Http404 if it is not configured."""
    try:
        if queue := declared_queues().get(name):
            return queue
    except ConfigurationError as error:
        raise Http404(str(error)) from error
    raise Http404(gettext("Queue %(queue)s is not configured.") % {"queue": name})


class QueueView(AdminView):
    """A view that requires a configured queue, the view permission and its ``permissions``."""

    permissions: tuple[str, ...] = ()

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        if not self.has_permission():
            raise PermissionDenied
        self.queue = configured_queue(kwargs.pop("name"))
        self.links = Links(request, self.model_admin.admin_site)
        self.names = TenantNames()
        return super().dispatch(request, *args, **kwargs)

    def has_permission(self) -> bool:
        can_view = bool(self.model_admin.has_view_permission(self.request))
        return can_view and all(has_perm(self.request, name) for name in self.permissions)

    def render(self, template: str, context: dict[str, Any], status: int = 200) -> HttpResponse:
        context |= {"queue": self.queue, "queue_url": self.links.queue(self.queue.name)}
        template = f"admin/vtrr_django/queuestate/{template}"
        return render(self.model_admin, self.request, template, context, status)

    def filtered_key(self) -> str | None:
        """Return the tenant that the query string has by key or name, or None for all tenants.

        Raises:
            ValidationError: Several tenants have that name.
            StoreUnavailable: The store or the database is unavailable.
        """
        if not (text := strip_key(self.queue, self.request.GET.get("partition", ""))):
            return "" if "none" in self.request.GET else None
        key = find_named_tenant([self.queue], text)
        return text if key is None else key

    def unknown_tenant_notes(self, key: str, depth: QueueStats) -> list[str]:
        """Return a warning if a tenant key seems to be mistyped."""
        try:
            unknown = check_quiet_tenant(self.queue, key, depth)
        except OUTAGE_ERRORS as error:
            return [gettext("Could not look up the tenant. %(error)s") % {"error": error}]
        if unknown is None:
            return []
        warning = gettext("Tenant “%(key)s” is unknown. It has no jobs in this queue.")
        warning %= {"key": markup.plain_name(key)}
        return [f"{warning} {markup.did_you_mean(unknown.suggestion)}".rstrip()]


class AllQueuesView(AdminView):
    """A view of every configured queue, which requires the model admin's view permission."""

    def dispatch(self, request: HttpRequest, *args: Any, **kwargs: Any) -> HttpResponseBase:
        if not self.model_admin.has_view_permission(request):
            raise PermissionDenied
        try:
            self.queues = list(declared_queues().values())
        except ConfigurationError as error:
            raise Http404(str(error)) from error
        self.links = Links(request, self.model_admin.admin_site)
        self.names = TenantNames()
        return super().dispatch(request, *args, **kwargs)

    def render(self, template: str, context: dict[str, Any]) -> HttpResponse:
        template = f"admin/vtrr_django/queuestate/{template}"
        return render(self.model_admin, self.request, template, context)
