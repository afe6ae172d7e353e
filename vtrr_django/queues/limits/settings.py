"""Read the settings that can have a different value for each tenant."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

from django.db import InterfaceError, OperationalError

from vtrr_django.domain.settings.per_tenant import PerTenant
from vtrr_django.exceptions import ConfigurationError, ValidationError, VTRRError

T = TypeVar("T")

_OUTAGES = (InterfaceError, OperationalError, OSError)


def read_each(
    read: Callable[[list[str]], Mapping[str, T]], keys: Iterable[str]
) -> tuple[dict[str, T], dict[str, VTRRError]]:
    """Call ``read`` for each tenant separately. Return the values and the errors, by tenant."""
    values: dict[str, T] = {}
    errors: dict[str, VTRRError] = {}
    for key in keys:
        try:
            values |= read([key])
        except (ConfigurationError, ValidationError) as error:
            errors[key] = error
    return values, errors


def read_setting(
    name: str,
    setting: PerTenant[T],
    keys: Iterable[str],
    check: Callable[[Any, str], T | None],
    expected: str = "a number",
) -> dict[str, T | None]:
    """Return each tenant's value, or None, of a setting that is a constant, mapping or function.

    ``check`` validates a result. If the function fails, raise a ConfigurationError that describes a
    valid result as ``expected``. It may fail for "", the key of jobs without a tenant.
    """
    if isinstance(setting, Mapping) and not callable(setting):
        setting = setting.get
    if not callable(setting):
        return dict.fromkeys(keys, setting)
    found: dict[str, T | None] = {}
    for key in keys:
        try:
            value = setting(key)
        except Exception as error:
            if not (key or isinstance(error, _OUTAGES)):
                found[key] = None
                continue
            # Omit the error's message, which may contain secrets and would appear in the admin.
            raise ConfigurationError(
                f"The {name} function {_name(setting)} raised {type(error).__name__} for tenant "
                f"{key!r}. It must return {expected} or None."
            ) from error
        found[key] = None if value is None else check(value, f"{name}[{key!r}]")
    return found


def _name(function: object) -> str:
    named = function if hasattr(function, "__qualname__") else type(function)
    return f"{named.__module__}.{named.__qualname__}"
