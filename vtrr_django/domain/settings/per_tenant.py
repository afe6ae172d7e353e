"""Settings that can have a different value for each tenant."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, TypeAlias, TypeVar

from vtrr_django.domain.settings.rates import Rate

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
