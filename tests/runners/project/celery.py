"""The app of the Celery workers."""

from tests.runners.project.jobs import Plan

app = Plan.current().celery_app()
app.autodiscover_tasks()
