"""Tasks of a package that imports django-tasks on every version of Django, as Wagtail does."""

from django.test import override_settings
from django_tasks import TaskContext, task

from tests.backend.tasks import FAIR

IMMEDIATE = {"BACKEND": "django_tasks.backends.immediate.ImmediateBackend"}

with override_settings(TASKS={"default": FAIR | {"QUEUES": []}}):

    @task(takes_context=True)
    def index(context, fail=False):
        if fail:
            raise ValueError("no such page")
        return isinstance(context, TaskContext)


with override_settings(TASKS={"default": IMMEDIATE}):

    @task
    def purge():
        return "purged"
