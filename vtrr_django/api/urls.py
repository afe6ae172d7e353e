"""The URLs of the API and its dashboard: ``path("jobs/", include("vtrr_django.api.urls"))``."""

from __future__ import annotations

from itertools import groupby

from django.urls import URLPattern, path, register_converter
from django.urls.converters import PathConverter

from vtrr_django.api.dashboard import dashboard
from vtrr_django.api.endpoint import Endpoint, as_view
from vtrr_django.api.openapi import document
from vtrr_django.api.routes import ENDPOINTS

app_name = "vtrr_api"


class AnyConverter(PathConverter):
    """Match the rest of a path. Job ids can contain slashes, and invalid ids must get a 400."""

    regex = "(?s:.+)"


register_converter(AnyConverter, "vtrr_any")


_OPENAPI = Endpoint(
    method="GET",
    path="/openapi.json",
    name="openapi",
    handler=lambda call: document(root=call.request.path.rpartition("/")[0]),
    public=True,
)


def _pattern(*endpoints: Endpoint) -> URLPattern:
    route = endpoints[0].path.format(queue="<str:queue>", id="<vtrr_any:job_id>")
    return path(route.removeprefix("/"), as_view(*endpoints), name=endpoints[0].name)


urlpatterns = [
    path("", dashboard, name="dashboard"),
    _pattern(_OPENAPI),
    *(_pattern(*group) for _, group in groupby(ENDPOINTS, lambda endpoint: endpoint.path)),
]
