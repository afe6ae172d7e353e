"""Render admin pages, including the one for a database outage."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.contrib import messages
from django.contrib.auth.context_processors import auth
from django.db import DatabaseError, InterfaceError
from django.db.utils import DataError, IntegrityError, NotSupportedError, ProgrammingError
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import reverse
from django.utils.connection import ConnectionDoesNotExist
from django.utils.text import capfirst
from django.utils.translation import gettext
from django.views import View

from vtrr_django.admin.history_queries import history_database
from vtrr_django.admin.returning import return_query
from vtrr_django.db.store import is_missing_table
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable

_BUGS = (DataError, IntegrityError, NotSupportedError, ProgrammingError)


class AdminView(View):
    """A view that belongs to a model admin."""

    model_admin: Any = None
    get: Callable[..., HttpResponse]

    def http_method_not_allowed(self, request: HttpRequest, *args: Any, **kwargs: Any) -> Any:
        """Treat other methods as GET, like Django's own admin views."""
        return self.get(request, *args, **kwargs)


def render(
    model_admin: Any,
    request: HttpRequest,
    template: str,
    context: dict[str, Any],
    status: int = 200,
) -> HttpResponse:
    """Render a template with the admin site's context."""
    site = model_admin.admin_site
    request.current_app = site.name
    defaults = {"opts": model_admin.opts, "request": request, "return_query": return_query(request)}
    context = site.each_context(request) | defaults | auth(request) | context
    return TemplateResponse(request, template, context, status=status)


@contextmanager
def translate_db_errors(alias: str) -> Iterator[None]:
    """Raise StoreUnavailable if a database is down, unknown or not migrated."""
    try:
        yield
    except ConnectionDoesNotExist as error:
        message = gettext("Database %(alias)s is not in settings.DATABASES.")
        raise StoreUnavailable(message % {"alias": repr(alias)}) from error
    except (DatabaseError, InterfaceError) as error:
        if is_missing_table(error):
            message = gettext(
                "Database '%(alias)s' is missing the vtrr_django tables (%(error)s). Run "
                "“manage.py migrate --database %(alias)s”."
            )
        elif isinstance(error, _BUGS):
            raise
        else:
            message = gettext("Database '%(alias)s' is unavailable: %(error)s")
        raise StoreUnavailable(message % {"alias": alias, "error": error}) from error


def catch_outage(
    model_admin: Any, request: HttpRequest, queue: str | None, view: Callable[[], HttpResponse]
) -> HttpResponse:
    """Call a view of a queue's history, and show an outage instead of raising it."""
    try:
        with translate_db_errors(history_database(queue)):
            return view()
    except StoreUnavailable as error:
        return outage_page(model_admin, request, error)
    except ConfigurationError as error:
        messages.error(request, str(error))
        site = model_admin.admin_site.name
        return HttpResponseRedirect(reverse("admin:index", current_app=site))


def outage_page(model_admin: Any, request: HttpRequest, error: Exception) -> HttpResponse:
    """Return a 503 page with the error."""
    context = {"title": capfirst(model_admin.opts.verbose_name_plural), "error": str(error)}
    return render(model_admin, request, "vtrr_django/admin/history_outage.html", context, 503)
