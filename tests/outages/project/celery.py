"""The Celery app. If a queue is named "fair", it holds the app's own tasks."""

from celery import Celery

from tests.outages.project import settings
from vtrr_django.contrib.celery import make_fair

app = Celery("outages")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
if "fair" in settings.VTRR["QUEUES"]:
    make_fair(app, queues={"celery": "fair"})
