"""The site: the admin, the HTTP API with its dashboard, and what the tests ask of it."""

from django.apps import apps
from django.contrib import admin
from django.urls import include, path

from tests.browser.site import reports

urlpatterns = [
    path("admin/", admin.site.urls),
    path("csp-report", reports.report),
    path("favicon.ico", reports.icon),
    path("probe", reports.probe),
    path("probe.js", reports.dialog),
    path("told", reports.told),
    path("vtrr/", include("vtrr_django.api.urls")),
]
if apps.is_installed("grappelli"):
    urlpatterns.append(path("grappelli/", include("grappelli.urls")))
