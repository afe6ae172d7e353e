"""Repeat the changes that a skipped step has made to the model instances that it gets."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, Final

from django.db.models import Model
from django.db.models.fields.files import FieldFile

from vtrr_django.steps.codec import CODEC, dump_or_empty
from vtrr_django.steps.identity import digest
from vtrr_django.steps.loaded import is_instance, with_related

MAX_LENGTH: Final = 10_000
"""A value with a longer text is not saved."""

_ALIAS: Final = "_state"
"""The name under which changes have the database of an instance that a step has inserted."""

Changes = dict[str, dict[str, tuple[int | None, str]]]
"""For each row and attribute, a checksum of the value to replace, and the new value's text."""

_Objects = dict[str, list[Any]]
"""The instances or dicts of each row. A query can return one related row several times."""


class ModelArguments:
    """Tracks how a step changes the model instances that it gets, and their loaded relations.

    ``keys`` names the rows of those that it gets. ``replayed`` has an instance's ``id()`` and an
    attribute's name for each of the :meth:`changes`.
    """

    def __init__(self, inputs: Iterable[Any]) -> None:
        instances = list(filter(is_instance, inputs))
        self.keys = [_key_of(one) for one in instances if not one._state.adding]
        self._objects = _find_instances(instances, with_lists=False)
        self.replayed: set[tuple[int, str]] = set()
        self._before = {key: _texts_of(copies[0]) for key, copies in self._objects.items()}
        self._unsaved = {key for key, copies in self._objects.items() if copies[0]._state.adding}

    def changes(self) -> Changes:
        """Return how the instances have changed since the call began."""
        changes: Changes = defaultdict(dict)
        for key, (instance, *_) in self._objects.items():
            before, after = self._before[key], _texts_of(instance)
            is_inserted = key in self._unsaved and not instance._state.adding
            if is_inserted:
                changes[key][_ALIAS] = None, instance._state.db
            for name, text in after.items():
                if not 0 < len(text) <= MAX_LENGTH:
                    continue
                if is_inserted:  # Each run creates the instance with other random defaults.
                    changes[key][name] = None, text
                elif before.get(name, text) != text:
                    changes[key][name] = digest(before[name]), text
            self.replayed.update((id(instance), name) for name in changes.get(key, ()))
        return dict(changes)

    def apply(self, changes: Changes) -> None:
        """Repeat on the instances the changes that an earlier run saved."""
        _apply(self._objects, changes)


def with_changes(rows: Mapping[Any, Any], changes: Changes) -> list[Any]:
    """Give rows the first values that an earlier release has saved with their unfinished item."""
    objects = _find_instances(rows.values(), with_lists=True) or {
        str(key): [_as_dict(row)] for key, row in rows.items()
    }
    _apply(objects, changes)

    def rebuild(key: object, row: object) -> object:
        if isinstance(row, (Model, dict)):
            return row
        values = list(objects[str(key)][0].values())
        return tuple.__new__(type(row), values) if isinstance(row, tuple) else values[0]

    return [rebuild(key, row) for key, row in rows.items()]


def _apply(objects: _Objects, changes: Changes) -> None:
    for key, attributes in changes.items():
        for target in objects.get(key, ()):
            fields = target if isinstance(target, dict) else vars(target)
            for name, (old, text) in attributes.items():
                if old is not None and digest(_text_of(fields.get(name, ...))) != old:
                    continue  # The row has a newer value.
                if isinstance(target, dict):
                    target[name] = CODEC.load(text)
                elif name == _ALIAS:
                    target._state.adding, target._state.db = False, text
                else:
                    setattr(target, name, CODEC.load(text))


def _as_dict(row: object) -> dict[str, Any]:
    if isinstance(row, dict):
        return row
    return {str(index): one for index, one in enumerate(row if isinstance(row, tuple) else [row])}


def _find_instances(values: Iterable[Any], *, with_lists: bool) -> _Objects:
    found: _Objects = {}
    for instance in with_related(values, with_lists=with_lists):
        key = _key_of(instance, f"new {len(found)}" if instance._state.adding else "")
        found.setdefault(key, []).append(instance)
    return found


def _key_of(instance: Any, number: str = "") -> str:
    return f"{instance._meta.label} {number or instance.pk}"


def _texts_of(instance: Model) -> dict[str, str]:
    return {name: _text_of(one) for name, one in vars(instance).items() if not name.startswith("_")}


def _text_of(value: object) -> str:
    return dump_or_empty(value.name if isinstance(value, FieldFile) else value)
