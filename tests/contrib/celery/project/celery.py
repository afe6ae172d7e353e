"""As the Celery documentation says it for Django."""

import ctypes
import os
import signal
import sys

from celery import Celery

if {"worker", "beat"} & set(sys.argv):
    # Not as the documentation says it: these end with the test run, however that ends.
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.contrib.celery.project.settings")

app = Celery("project")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()

if "VTRR_TEST_STRUCTLOG" in os.environ:
    from django_structlog.celery.steps import DjangoStructLogInitStep

    app.steps["worker"].add(DjangoStructLogInitStep)
