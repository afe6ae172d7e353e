"""The URLs of the API and its dashboard: ``path("jobs/", include("vtrr_django.api.urls"))``."""

from __future__ import annotations

# ruff: noqa: E402
from itertools import groupby
from typing import Any

from django.urls import URLPattern, path, register_converter
from django.urls.converters import PathConverter

from vtrr_django.api import require_pydantic

require_pydantic()

from vtrr_django.api.dashboard import dashboard
from vtrr_django.api.endpoint import ApiCall, Endpoint, as_view, route
from vtrr_django.api.openapi import document
from vtrr_django.api.routes import ENDPOINTS

app_name = "vtrr_api"


class AnyConverter(PathConverter):
    """Match the rest of a path. Job ids can contain slashes, and invalid ids must get a 400."""

    regex = "(?s:.+)"


register_converter(AnyConverter, "vtrr_any")


@route("GET", "/openapi.json", public=True)
def openapi(call: ApiCall) -> dict[str, Any]:
    """Get the OpenAPI document."""
    return document(root=call.request.path.rpartition("/")[0])


def _pattern(*endpoints: Endpoint) -> URLPattern:
    pattern = endpoints[0].path.format(queue="<str:queue>", id="<vtrr_any:job_id>")
    return path(pattern.removeprefix("/"), as_view(*endpoints), name=endpoints[0].name)


urlpatterns = [
    path("", dashboard, name="dashboard"),
    _pattern(openapi),
    *(_pattern(*group) for _, group in groupby(ENDPOINTS, lambda endpoint: endpoint.path)),
]
