"""The usual celery.py of a Django project, and receivers that record Celery's signals."""

from celery import Celery, signals

from tests.contrib.celery.fair.project.plan import current
from tests.contrib.celery.fair.project.tasks import record
from vtrr_django.contrib.celery import make_fair

plan = current()

app = Celery("project")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
if plan.fair is not None:
    make_fair(app, **{"queues": plan.mapping, **plan.fair})


def record_signal(signal, sender, request=None, **kwargs):
    record("signal", (request or sender.request).id, signal.name)


for name in ("received", "prerun", "retry", "success", "failure", "postrun", "revoked"):
    getattr(signals, f"task_{name}").connect(record_signal)


@signals.worker_ready.connect
def detect_crashes_sooner(sender, **kwargs):
    """A prefork pool would only report the task of a dead process after five seconds."""
    if hasattr(sender.pool, "maintain_pool"):
        sender.timer.call_repeatedly(0.05, sender.pool.maintain_pool)
