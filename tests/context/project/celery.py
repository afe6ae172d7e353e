import os

from celery import Celery
from django_structlog.celery.steps import DjangoStructLogInitStep

app = Celery(broker=os.environ.get("VTRR_TEST_BROKER", "memory://"))
app.steps["worker"].add(DjangoStructLogInitStep)
app.autodiscover_tasks()
