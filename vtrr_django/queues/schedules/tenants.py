"""Call a schedule's ``tenants`` function, and validate its result."""

from __future__ import annotations

import hashlib
import inspect
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from django.utils.module_loading import import_string

from vtrr_django.domain.chunks import enumerate_limited
from vtrr_django.domain.values import check_partition_key, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.schedules.timetable import check_zone


class ScheduleTenant(NamedTuple):
    """A tenant of one schedule. A ``zone`` of "" stands for the schedule's.

    ``digest`` is a stable hash. It decides the order of tenants, and their delay within a spread.
    """

    digest: str
    key: str
    zone: str

    @classmethod
    def of(cls, schedule: str, key: str, zone: str = "") -> ScheduleTenant:
        return cls(hashlib.sha256(f"{schedule}\0{key}".encode()).hexdigest()[:32], key, zone)


def tenants_function(value: object, path: str = "tenants") -> Any:
    """Return a function, importing it if it is a dotted path."""
    try:
        function = import_string(value) if isinstance(value, str) else value
    except ImportError as error:
        raise ValidationError(path, f"Could not import {value!r}: {error}.") from error
    if inspect.iscoroutinefunction(function):
        raise ValidationError(path, "Must not be an async function.")
    if not callable(function):
        kind = type(function).__name__  # The repr() of a QuerySet would run its query.
        raise ValidationError(
            path, f'Must be a function or its dotted path. Put "lambda:" before the {kind}.'
        )
    return function


def load_tenants(
    schedule: str, function: object
) -> tuple[list[ScheduleTenant], ValidationError | None]:
    """Return the valid tenants in order, and an error if there were others."""
    entries = tenants_function(function)()
    if isinstance(entries, Mapping):
        entries = entries.items()
    if isinstance(entries, str | bytes) or not isinstance(entries, Iterable):
        raise ValidationError("tenants()", f"Must return tenant keys, not {describe(entries)}.")
    tenants: dict[str, ScheduleTenant] = {}
    first, invalid = None, 0
    for index, entry in enumerate_limited(entries, "tenants()"):
        is_row = isinstance(entry, tuple | list) and len(entry) in (1, 2)
        key, zone, *_ = (*entry, None) if is_row else (entry, None)
        try:
            key = check_partition_key(key, f"tenants()[{index}]", required=True)
            tenants[key] = ScheduleTenant.of(schedule, key, check_zone(zone, f"Tenant {key}"))
        except ValidationError as error:
            first, invalid = first or error, invalid + 1
    if first is not None:
        first = ValidationError(first.path, f"{first.problem} Skipped tenants: {invalid:,}.")
    return sorted(tenants.values()), first
