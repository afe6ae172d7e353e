"""Read the entries of ``settings.TASKS`` that use ``FairBackend``."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from typing import Any

from django.conf import settings
from django.core.exceptions import AppRegistryNotReady, ImproperlyConfigured
from django.utils.module_loading import import_string

BACKPORT = "django_tasks"
_PACKAGE = "vtrr_django.backend."


def fair_backends() -> list[Mapping[str, Any]]:
    """Return the entries whose ``BACKEND`` is ``FairBackend`` or a subclass."""
    tasks = getattr(settings, "TASKS", None)
    entries = tasks.values() if isinstance(tasks, Mapping) else ()
    return [one for one in entries if isinstance(one, Mapping) and _is_fair(one.get("BACKEND"))]


def declared_queues(params: Mapping[str, Any]) -> list[str] | None:
    """Return an entry's ``QUEUES``, or None if that is missing or not a list of strings."""
    names = params.get("QUEUES")
    if isinstance(names, (list, tuple, set)) and all(isinstance(name, str) for name in names):
        return list(names)
    return None


def allows_queue(name: str) -> bool:
    """Return whether any ``FairBackend`` accepts tasks for a queue in the settings."""
    return any(names is None or name in names for names in map(declared_queues, fair_backends()))


def outdated_backport() -> str | None:
    """Return a message if django-tasks has been imported and is too old."""
    version = getattr(sys.modules.get(BACKPORT), "__version__", None)
    if version is None or [int(part) for part in re.findall(r"\d+", version)] >= [0, 12]:
        return None
    return (
        f"FairBackend requires django-tasks 0.12 or later, but {version} is installed. Run "
        '"pip install --upgrade django-tasks".'
    )


def _is_fair(path: object) -> bool:
    if not isinstance(path, str) or path.startswith(_PACKAGE):
        return isinstance(path, str)
    try:
        bases = getattr(import_string(path), "__mro__", ())
    except (ImportError, AppRegistryNotReady, ImproperlyConfigured):
        return False  # Ours can always be imported. Django reports errors when a backend is used.
    return any(base.__module__.startswith(_PACKAGE) for base in bases)
