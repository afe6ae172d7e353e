"""Build the URLs of the admin pages."""

from __future__ import annotations

from django.contrib.admin import AdminSite
from django.contrib.admin.utils import quote, unquote
from django.db.models import Model
from django.http import HttpRequest
from django.urls import reverse

from vtrr_django.models import QueueState


def admin_url(site: AdminSite, name: str, *args: str | int, **query: str) -> str:
    """Return the URL of one of this app's pages, such as "failedjob_changelist"."""
    return reverse(f"admin:vtrr_django_{name}", args=args, query=query, current_app=site.name)


class Links:
    """URLs for one request. A page that the site lacks or the user can't view has the URL ""."""

    def __init__(self, request: HttpRequest, site: AdminSite) -> None:
        self._request = request
        self._site = site
        self._can_view: dict[type[Model], bool] = {}

    def url(self, model: type[Model], page: str, *args: str, **query: str) -> str:
        site = self._site
        if model not in self._can_view:
            model_admin = site.get_model_admin(model) if site.is_registered(model) else None
            self._can_view[model] = bool(
                model_admin and model_admin.has_view_permission(self._request)
            )
        if not self._can_view[model]:
            return ""
        return admin_url(site, f"{model._meta.model_name}_{page}", *args, **query)

    def queue(self, queue: str, **query: str) -> str:
        return self.url(QueueState, "detail", queue, **query)

    def tenant(self, queue: str, key: str) -> str:
        return self.url(QueueState, "partition", queue, key=key)

    def tenant_overview(self, key: str) -> str:
        return self.url(QueueState, "tenant", key=key)

    def jobs(self, queue: str, state: str, key: str | None = None, **query: str) -> str:
        return self.url(QueueState, "jobs", queue, state, **_tenant_filter(key) | query)

    def retries(self, queue: str, key: str | None, page: str = "retries", **query: str) -> str:
        return self.url(QueueState, page, queue, **_tenant_filter(key) | query)

    def search(self, queue: str, key: str | None, **query: str) -> str:
        return self.url(QueueState, "search", queue, **_tenant_filter(key) | query)

    def job(self, queue: str, job_id: str) -> str:
        return self.url(QueueState, "job", queue, quote_job_id(job_id))

    def batch(self, queue: str, batch_id: str) -> str:
        return self.url(QueueState, "batch", queue, batch_id)

    def finished_job(self, model: type[Model], queue: str, job_id: str) -> str:
        return self.url(model, "change", quote(job_key(queue, job_id)))


def _tenant_filter(key: str | None) -> dict[str, str]:
    if key is None:
        return {}
    return {"partition": key} if key else {"none": "1"}  # Forms send "" for all tenants.


def job_key(queue: str, job_id: str) -> str:
    """Return a finished job's ID in URLs and log entries. Unlike ``pk``, it survives a requeue."""
    return f"{queue}:{job_id}"


def quote_job_id(job_id: str) -> str:
    """Quote a job ID for a URL path, including the IDs "." and "..", which browsers resolve."""
    return quote(job_id).replace(".", "_2E")


def unquote_job_id(text: str) -> str:
    """Reverse ``quote_job_id()``."""
    return unquote(text.replace("_2E", "."))
