"""The project's app from tenant-schemas-celery, and its tasks."""

import os

from django_tenants.utils import schema_context
from tenant_schemas_celery.app import CeleryApp

from tests import services
from tests.contrib.django_tenants.reports import report
from vtrr_django import get_queue
from vtrr_django.contrib.celery import make_fair

app = CeleryApp("tenants", broker=services.SERVICES["redis"].url("redis"))
app.conf.broker_transport_options = {"global_keyprefix": f"{os.environ['TENANTS_DATABASE']}:"}
make_fair(app, queues={"celery": "held"})


@app.task(bind=True)
def work(self, label, retry=False):
    if retry and not self.request.retries:
        raise self.retry(countdown=0)
    report(label)


@app.task
def fan_out(label):
    with schema_context("globex"):
        work.delay(label)


@get_queue("triggered").task
def triggered(self, label):
    report(label)
