"""A check for django-multitenant's current tenant, which is thread-local by default.

``TENANT_SCOPE`` sets it in the job's thread, but an async task's event loop runs in another.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator
from types import FunctionType

from django.core import checks
from django.core.checks import CheckMessage

from vtrr_django.checks.utils import configured_queues, declared_tasks
from vtrr_django.conf import get_settings

_SETTER = "set_current_tenant"
_TASKS_SHOWN = 5


def check_multitenant() -> Iterator[CheckMessage]:
    """W034: Async tasks don't see the tenant that ``TENANT_SCOPE`` gives django-multitenant."""
    # The library reads its setting once, and a project that uses it has already imported it.
    library = sys.modules.get("django_multitenant.settings")
    if library is None or getattr(library, "TENANT_USE_ASGIREF", False) or not configured_queues():
        return
    tasks = [name for name, task, _, _ in declared_tasks() if inspect.iscoroutinefunction(task)]
    if not tasks or not _sets_tenant(get_settings().tenant_scope):
        return
    names = ", ".join(tasks[:_TASKS_SHOWN])
    if len(tasks) > _TASKS_SHOWN:
        names += f" and {len(tasks) - _TASKS_SHOWN} more"
    yield checks.Warning(
        "These async tasks don't see the django-multitenant tenant that TENANT_SCOPE sets, so "
        f"their querysets can read and change every tenant's rows: {names}.",
        hint="Add TENANT_USE_ASGIREF = True to your settings.",
        obj="settings.TENANT_USE_ASGIREF",
        id="vtrr.W034",
    )


def _sets_tenant(scope: object) -> bool:
    """Return whether the scope, or a function or class that it names, uses the library's setter."""
    functions = _functions_of(scope)
    for function in functions:
        names = function.__code__.co_names
        if _SETTER in (function.__name__, *names):
            return True
        for value in map(function.__globals__.get, names):
            functions.extend(one for one in _functions_of(value) if one not in functions)
    return False


def _functions_of(value: object) -> list[FunctionType]:
    """Return a function without its decorators, or a class's methods. Evaluate no lazy object."""
    members = vars(value).values() if issubclass(type(value), type) else [value]
    unwrapped = [inspect.unwrap(member) for member in members if type(member) is FunctionType]
    return [member for member in unwrapped if type(member) is FunctionType]
