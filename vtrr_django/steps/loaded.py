"""Read what a model instance has in memory, without a query. This uses its private parts."""

from __future__ import annotations

import functools
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any, Final

from django.db.models import Model
from django.utils.functional import cached_property

_PLAIN: Final = frozenset((str, int, bool, datetime, type(None)))
_JSON: Final = frozenset((dict, list))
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
                lists = [one._result_cache for one in querysets]
                lists += [one for one in vars(instance).values() if type(one) is list]
                pending += [(one, True) for rows in lists if _has_instances(rows) for one in rows]


def _has_instances(value: Any) -> bool:
    return type(value) is list and bool(value) and is_instance(value[0])


def values_of(row: Any) -> dict[str, Any]:
    """Return a row's fields and annotations. JSON, which can change in place, becomes text."""
    ignored = _cached_properties(row.__class__)
    return {
        name: repr(value) if type(value) in _JSON else value
        for name, value in vars(row).copy().items()
        if name[0] != "_" and name not in ignored and (type(value) in _PLAIN or _is_data(value))
    }


@functools.lru_cache(256)
def _cached_properties(model: Any) -> set[str]:
    members = (pair for kind in model.__mro__ for pair in vars(kind).items())
    return {name for name, one in members if issubclass(type(one), _CACHED)}


def _is_data(value: Any) -> bool:
    kind: Any = type(value)
    return kind.__eq__ is not object.__eq__ and not _has_instances(value)


def is_equal(first: object, second: object) -> bool:
    """Compare two values of a field."""
    try:
        return first is second or bool(first == second)
    except (TypeError, ValueError, AttributeError):  # Some fields' values, such as arrays, refuse.
        return repr(first) == repr(second)
