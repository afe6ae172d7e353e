"""The system checks of an entry in ``settings.TASKS``."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from django.apps import apps
from django.core import checks

from vtrr_django import conf
from vtrr_django.conf.task_backends import declared_queues
from vtrr_django.exceptions import ConfigurationError, UnknownQueueError

INSTALL_HINT = 'Add "vtrr_django" to INSTALLED_APPS and run "manage.py migrate".'


def check_backend(alias: str, params: Mapping[str, Any]) -> list[checks.CheckMessage]:
    """E018: The app is not installed. E019: ``QUEUES`` is invalid. W009: ``OPTIONS`` is ignored."""
    path = f"settings.TASKS[{alias!r}]"
    if not apps.is_installed("vtrr_django"):
        hint = INSTALL_HINT
        return [checks.Error("FairBackend needs its app.", hint=hint, obj=path, id="vtrr.E018")]
    hint = "List only queues from VTRR['QUEUES'], or remove QUEUES to allow all of them."
    messages: list[checks.CheckMessage] = [
        checks.Error(problem, hint=hint, obj=f"{path}['QUEUES']", id="vtrr.E019")
        for problem in _queue_problems(params)
    ]
    if params.get("OPTIONS"):
        message, hint = "FairBackend has no OPTIONS.", "Configure its queues in settings.VTRR."
        messages.append(checks.Warning(message, hint=hint, obj=path, id="vtrr.W009"))
    return messages


def _queue_problems(params: Mapping[str, Any]) -> list[str]:
    names, problems = declared_queues(params), []
    if names is None and "QUEUES" in params:
        return [f"QUEUES must be a list of queue names, not {params['QUEUES']!r}."]
    with suppress(ConfigurationError):  # vtrr.E001 reports this.
        for name in names or ():
            try:
                conf.get_config(name)
            except UnknownQueueError as error:
                problems.append(str(error))
    return problems
