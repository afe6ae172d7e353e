"""The URLs of ``vtrr_serve``: those of the API, and for all others a 404 in its words."""

from __future__ import annotations

from django.http import HttpRequest, HttpResponse
from django.urls import include, path, re_path

from vtrr_django.api.endpoint import not_found
from vtrr_django.api.responses import Refused

urlpatterns = [path("", include("vtrr_django.api.urls")), re_path("", not_found)]


def handler400(request: HttpRequest, exception: Exception) -> HttpResponse:
    """Answer a request that Django does not let through to any view."""
    return Refused(400, "The request is malformed.").answer()


def handler500(request: HttpRequest) -> HttpResponse:
    """Answer when nobody foresaw an error; Django has logged it."""
    return Refused(500, "Internal server error. Check the server log.").answer()
