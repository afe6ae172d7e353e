"""Read what a model instance has in memory, without a query. This uses its private parts."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from typing import Any, Final

from django.db.models import Model
from django.utils.functional import cached_property

_CACHED: Final = (cached_property, functools.cached_property)


def is_instance(value: object) -> bool:
    """Return whether a value is a model instance, without evaluating a lazy object."""
    return issubclass(type(value), Model)


def with_related(values: Iterable[Any], *, with_lists: bool) -> Iterator[Any]:
    """Yield instances and their loaded relations. Skip a parent's lists, which rows can share."""
    pending, seen = [(one, with_lists) for one in values], set()
    for instance, follows_lists in pending:
        if is_instance(instance) and id(instance) not in seen:
            seen.add(id(instance))
            yield instance
            pending += [(one, False) for one in instance._state.fields_cache.values()]
            if follows_lists:
                querysets = vars(instance).get("_prefetched_objects_cache", {}).values()
                lists = [*(one._result_cache for one in querysets), *vars(instance).values()]
                pending += [(one, True) for rows in lists if _has_instances(rows) for one in rows]


def _has_instances(value: Any) -> bool:
    return type(value) is list and bool(value) and is_instance(value[0])


def values_of(row: Any) -> dict[str, Any]:
    """Return a row's fields and annotations. JSON, which can change in place, becomes text."""
    return {
        name: repr(value) if type(value) in (dict, list) else value
        for name, value in vars(row).copy().items()
        if not (name.startswith("_") or _has_instances(value))
        and _has_equality(type(value))
        and not isinstance(getattr(type(row), name, None), _CACHED)
    }


def _has_equality(kind: Any) -> bool:
    return kind is type(None) or kind.__eq__ is not object.__eq__


def is_equal(first: object, second: object) -> bool:
    """Compare two values of a field."""
    try:
        return first is second or bool(first == second)
    except (TypeError, ValueError, AttributeError):  # Some fields' values, such as arrays, refuse.
        return repr(first) == repr(second)
