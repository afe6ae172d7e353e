"""Settings that can have a different value for each tenant."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, TypeAlias, TypeVar

from vtrr_django.domain.settings.rates import Rate
from vtrr_django.exceptions import ConfigurationError

T = TypeVar("T")

PerTenant: TypeAlias = T | Mapping[str, T | None] | Callable[[str], Any] | None
"""One value for all tenants, a mapping by tenant key, or a function of the key."""


class Plan(NamedTuple):
    """One tenant's ``PARTITION_RATE`` and ``PARTITION_LIMIT``."""

    rate: Rate | None = None
    limit: int | None = None


def varies(setting: object) -> bool:
    """Return whether a setting is a mapping or a function."""
    return callable(setting) or isinstance(setting, Mapping)


def read_setting(
    name: str,
    setting: PerTenant[T],
    keys: Iterable[str],
    check: Callable[[Any, str], T | None],
    expected: str = "a number",
) -> dict[str, T | None]:
    """Return each tenant's value, which is None if it has none.

    Raises:
        ConfigurationError: The setting is a function, which raised an exception.
        ValidationError: ``check`` rejected the function's result.
    """
    if isinstance(setting, Mapping) and not callable(setting):
        setting = setting.get
    if not callable(setting):
        return dict.fromkeys(keys, setting)
    found = {}
    for key in keys:
        try:
            value = setting(key)
        except Exception as error:
            # Omit the error's message, which may contain secrets and would appear in the admin.
            raise ConfigurationError(
                f"The {name} function {_name(setting)} raised {type(error).__name__} for tenant "
                f"{key!r}. It must return {expected} or None."
            ) from error
        found[key] = None if value is None else check(value, f"{name}[{key!r}]")
    return found


def _name(function: object) -> str:
    """Return the dotted path of a function, or of the class of another callable."""
    named = function if hasattr(function, "__qualname__") else type(function)
    return f"{named.__module__}.{named.__qualname__}"
