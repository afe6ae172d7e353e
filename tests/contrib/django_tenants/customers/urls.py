from asgiref.sync import async_to_sync
from django.db import connection
from django.http import HttpResponse
from django.test import AsyncClient, Client, override_settings
from django.urls import path

urlpatterns = []


def in_view(function, asgi=False):
    """Call a function in a view of the tenant "acme"."""
    urlpatterns[:] = [path("", lambda request: HttpResponse(repr(function())))]
    get = async_to_sync(AsyncClient().get) if asgi else Client().get
    with override_settings(USE_X_FORWARDED_HOST=True):
        assert get("/", headers={"x-forwarded-host": "acme.test"}).status_code == 200
    connection.set_schema_to_public()
