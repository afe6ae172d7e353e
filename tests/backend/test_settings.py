"""``settings.TASKS``, its system checks, and loading the backend."""

import pytest
from django.core import checks

from tests import launcher
from tests.backend import tasks
from tests.backend.tasks import framework
from vtrr_django.backend import FairBackend
from vtrr_django.conf import get_settings

EARLY_IMPORT = """
import sys, django
from django.conf import settings
settings.configure(
    TASKS={"default": {"BACKEND": "vtrr_django.backend.FairBackend"}},
    VTRR={"TENANT_SCOPE": "vtrr_django.models.Job", "TYPO": 1},
)
from vtrr_django.backend.compat import DEFAULT

@DEFAULT.base.task
def early(): ...

assert "vtrr_django.models" not in sys.modules
django.setup()
print(type(early).__name__, *(message.id for message in early.get_backend().check()))
try:
    early.enqueue()
except Exception as error:
    print("INSTALLED_APPS" in str(error) and type(error).__name__)
"""

NO_TASK_IMPORTED = """
import django
from django.conf import settings
from django.core.checks import run_checks
settings.configure(
    INSTALLED_APPS=["vtrr_django"],
    TASKS={"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": ["emails"]}},
    VTRR={"QUEUES": {"default": {}}},
)
django.setup()
print("vtrr.E019" in [message.id for message in run_checks()])
"""

SCRIPTS = {
    "declares a task before setup": (EARLY_IMPORT, "FairTask vtrr.E018\nImproperlyConfigured\n"),
    "checks TASKS": (NO_TASK_IMPORTED, "True\n"),
}


class OwnBackend(FairBackend):
    pass


def check_ids():
    return [message.id for message in framework.task_backends["default"].check()]


@pytest.mark.extended
@pytest.mark.parametrize("script", SCRIPTS)
def test_a_new_process(script):
    code, expected = SCRIPTS[script]
    ended = launcher.run("-c", code)
    assert (ended.status, ended.out) == (0, expected), ended.err


@pytest.mark.parametrize("path", [tasks.FAIR["BACKEND"], f"{__name__}.OwnBackend"])
def test_the_queues_in_tasks_need_no_other_setting(settings, path):
    settings.VTRR = {"RESULT_TTL": 5}
    settings.TASKS = {"default": {"BACKEND": path, "QUEUES": ["default", "emails"]}}
    assert check_ids() == []
    assert {name: one.result_ttl for name, one in get_settings().queues.items()} == {
        "default": 5,
        "emails": 5,
    }
    settings.TASKS = {"default": tasks.IMMEDIATE | {"QUEUES": ["emails"]}}
    assert (list(get_settings().queues), get_settings().django_tasks) == (["default"], False)


@pytest.mark.parametrize(
    ("params", "expected"),
    [
        ({}, []),
        ({"QUEUES": ["default", "typo"]}, ["vtrr.E019"]),
        ({"QUEUES": "default"}, ["vtrr.E019"]),
        ({"QUEUES": None}, ["vtrr.E019"]),
        ({"OPTIONS": {"RESULT_TTL": 5}}, ["vtrr.W009"]),
    ],
)
def test_checks(settings, params, expected):
    settings.VTRR = {"QUEUES": {"default": {}}}
    settings.TASKS = {"default": tasks.FAIR | params}
    assert check_ids() == expected


def test_without_a_heartbeat_the_queue_needs_time_limits(settings):
    def errors(**limits):
        settings.VTRR = {"QUEUES": {"unrenewed": {"HEARTBEAT": False, **limits}}}
        return [message.id for message in checks.run_checks(tags=["vtrr"])]

    assert errors() == ["vtrr.E009"]
    assert errors(SOFT_TIME_LIMIT=10, TIME_LIMIT=20) == []
    assert errors(SOFT_TIME_LIMIT=20, TIME_LIMIT=20) == ["vtrr.E001"]
