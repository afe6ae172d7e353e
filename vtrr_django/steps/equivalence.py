"""Tell a change to a field's value from a mere read, which can convert it or fill its caches.

This runs the code of fields and values, so only a loop that is refreshing its rows may call it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from django.db import DatabaseError

from vtrr_django.steps.copies import Copy, is_object
from vtrr_django.steps.errors import ends_the_run


def are_equivalent(field: Any, before: object, after: object) -> bool:
    """Return whether two different values or copies mean the same. False is what Django assumes."""
    try:
        old, new = _restored(before), _restored(after)
        if type(old) is type(new) and not (is_object(before) or is_object(after)):
            return False
        if field.get_prep_value(old) == field.get_prep_value(new):
            return True
        is_lazy = isinstance(new, (Mapping, Sequence)) and is_object(after)
        return is_lazy and _are_equal_once_read(field, before, after)
    except Exception as error:
        if isinstance(error, DatabaseError) or ends_the_run(error):
            raise
        return False  # An expression such as F() can't be prepared, for example.


def _are_equal_once_read(field: Any, before: object, after: object) -> bool:
    """A StreamField stores the blocks that have been read in another form than the others.

    It also gives random ids to blocks that have none. Then only their contents can be compared.
    """
    old, new, twin = _restored(before), _restored(after), _restored(before)
    if _contents(old) != _contents(new):
        return False
    if (stored := field.get_prep_value(old)) == field.get_prep_value(new):
        return True
    _contents(twin)
    return bool(stored != field.get_prep_value(twin))


def _restored(value: object) -> Any:
    return value.restore() if type(value) is Copy else value


def _contents(value: Any) -> object:
    """Read all of a container, and return something that can be compared."""
    if isinstance(value, Mapping):
        return {key: _contents(one) for key, one in value.items()}
    if isinstance(value, Sequence) and not isinstance(value, (str, bytes)):
        return [_contents(one) for one in value]
    kind: Any = type(value)
    if kind.__eq__ is object.__eq__ and getattr(value, "__dict__", None):
        return kind, _contents(vars(value))
    return value
