"""The root URLconf of ``vtrr_serve``: the API, with JSON error pages."""

from __future__ import annotations

from django.contrib.auth.decorators import login_not_required
from django.http import HttpRequest, HttpResponse
from django.urls import include, path, re_path
from django.views.decorators.csrf import csrf_exempt

from vtrr_django.api.responses import ApiError


@csrf_exempt
@login_not_required
def not_found(request: HttpRequest) -> HttpResponse:
    """Respond to an unknown path. Unlike ``handler404``, this is also used when DEBUG is on."""
    return ApiError(404, "No route matches this path. See openapi.json for the routes.").response()


urlpatterns = [path("", include("vtrr_django.api.urls")), re_path("", not_found)]


def handler400(request: HttpRequest, exception: Exception) -> HttpResponse:
    """Respond to a request that Django rejected before it reached a view."""
    return ApiError(400, "The request is malformed.").response()


def handler500(request: HttpRequest) -> HttpResponse:
    """Respond to an unhandled exception, which Django has already logged."""
    return ApiError(500, "Internal server error. Check the server log.").response()
