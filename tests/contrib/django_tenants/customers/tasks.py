"""The session table stands in for a tenant's own data."""

import time

from django.contrib.sessions.models import Session
from django.db import connection
from django.utils import timezone
from django_tenants.utils import schema_context

from tests.contrib.django_tenants.reports import report
from vtrr_django import get_queue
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
def search_path():
    with connection.cursor() as cursor:
        cursor.execute("SHOW search_path")
        return cursor.fetchone()[0]


@DEFAULT.base.task
def hang():
    while True:
        time.sleep(0.001)


@DEFAULT.base.task
def django_task(label):
    report(label)


@get_queue().task
def queue_task(self, label):
    report(label)


@DEFAULT.base.task
def fan_out(name, label):
    with schema_context("globex"):
        globals()[name].enqueue(label)
