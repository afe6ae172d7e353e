"""The session table stands in for a tenant's own data."""

import time

from django.contrib.sessions.models import Session
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from django.utils import timezone

from vtrr_django.backend.compat import DEFAULT


@DEFAULT.base.task
def write(text, follow_up=False):
    Session.objects.create(session_key=text, expire_date=timezone.now())
    if follow_up:
        write.enqueue("follow-up")


@DEFAULT.base.task
async def read():
    return [row.session_key async for row in Session.objects.order_by("pk")]


@DEFAULT.base.task
def schema():
    return connection.schema_name


@DEFAULT.base.task
def hang():
    while True:
        time.sleep(0.001)


urlpatterns = [path("", lambda request: HttpResponse(write.enqueue("view", True).id))]
