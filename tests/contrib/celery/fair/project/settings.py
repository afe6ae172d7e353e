"""The settings of the tests, with those of the plan."""

from tests.contrib.celery.fair.project.plan import PROJECT, current
from tests.settings import *  # noqa: F403 - a Django settings module

_plan = current()
INSTALLED_APPS = ["vtrr_django", PROJECT]
VTRR = _plan.vtrr_settings()
globals().update(
    {f"CELERY_{name.upper()}": value for name, value in _plan.celery_settings().items()}
)
