"""Give the rows of a later run the values that they had in memory before the interruption.

A step that is not called again cannot change its arguments, and the row of an unfinished item is
read again after its first steps have updated it. Both differences are saved as ``Changes``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db.models import Model
from django.db.models.fields.files import FieldFile
from django.db.models.signals import post_save

from vtrr_django.steps.codec import CODEC, Unsupported, dump_or_empty
from vtrr_django.steps.identity import digest
from vtrr_django.steps.loaded import mark_unchanged
from vtrr_django.steps.rows import has_instances, prefetched
from vtrr_django.steps.scopes import Scope, entered_scope

MAX_LENGTH: Final = 10_000
"""A value with a longer text is not saved."""

_ALIAS: Final = "_state"
"""The name under which changes have the database of an instance that a step has inserted."""

_MISSING: Final = object()

Changes = dict[str, dict[str, tuple[int | None, str]]]
"""For each row and attribute, a checksum of the value to replace, and the new value's text."""

_Objects = dict[str, list[Any]]
"""The instances or dicts of each row. A query can return one related row several times."""


class ModelArguments:
    """Tracks how a step changes the model instances that it gets, and their loaded relations.

    ``keys`` names the rows of those that it gets.
    """

    def __init__(self, inputs: Iterable[Any]) -> None:
        instances = list(filter(_is_instance, inputs))
        self.keys = [_key_of(one) for one in instances if not one._state.adding]
        self._objects = _find_instances(instances, with_lists=False)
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
        return dict(changes)

    def apply(self, changes: Changes) -> None:
        """Repeat on the instances the changes that an earlier run saved."""
        _apply(self._objects, changes)


class ItemRows:
    """The rows of an item or a chunk by their keys, and the values that they began with."""

    def __init__(self, item: Scope, rows: Mapping[Any, Any]) -> None:
        self._objects = _find_rows(rows)
        self._first = {key: _fields_of(copies[0]) for key, copies in self._objects.items()}
        _watched_items()[item] = self

    def forget(self, instance: Model, names: Collection[str] | None) -> None:
        """Stop tracking changes to fields that the job has saved. None means all fields."""
        first = self._first.get(_key_of(instance), {})
        for field in instance._meta.concrete_fields:
            if names is None or field.name in names or field.attname in names:
                first.pop(field.attname, None)

    def undo(self, reloaded: Mapping[Any, Any], replayed: Iterable[Changes]) -> Changes:
        """Return the changes that give the reloaded rows their first values.

        An attribute keeps the database's value if the job has assigned it in a way that the
        ``replayed`` changes of the item's steps don't repeat, as the items of an inner loop can.

        Raises:
            Unsupported: A changed attribute cannot be saved. The message is its name.
        """
        expected = {key: [dict(fields)] for key, fields in self._first.items()}
        for step_changes in replayed:
            _apply(expected, step_changes)
        changes: Changes = defaultdict(dict)
        for key, (row, *_) in _find_rows(reloaded).items():
            for name, stored in _public_fields_of(row).items():
                first = self._first.get(key, {}).get(name, _MISSING)
                if (text := _describe(first)) in ("", _describe(stored)):
                    continue
                own = [_fields_of(copy).get(name, _MISSING) for copy in self._objects[key]]
                if isinstance(first, (dict, list)):
                    if own[0] is first:  # Its first value is unknown, because it is mutable.
                        raise Unsupported(name)
                elif set(map(_text_of, own)) == {_text_of(expected[key][0][name])}:
                    if len(text) > MAX_LENGTH:
                        raise Unsupported(name)
                    changes[key][name] = digest(_text_of(stored)), text
        return dict(changes)


@cache
def _watched_items() -> WeakKeyDictionary[Scope, ItemRows]:
    """Return the rows of each running item. A process without such a loop gets no receiver."""
    post_save.connect(_on_save)
    return WeakKeyDictionary()


def _on_save(instance: Model, update_fields: Collection[str] | None = None, **kwargs: Any) -> None:
    """Don't restore the fields that an item saves outside its steps.

    A later run repeats that ``save()``, which would write the old values over the steps' changes.
    """
    if (scope := entered_scope()) is not None and (rows := _watched_items().get(scope)):
        rows.forget(instance, update_fields)


def with_changes(rows: Mapping[Any, Any], changes: Changes) -> list[Any]:
    """Return rows after the changes from :meth:`ItemRows.undo`."""
    for instance, name in _apply(objects := _find_rows(rows), changes):
        mark_unchanged(instance, [name])  # A later loop must read it again.

    def rebuild(key: object, row: object) -> object:
        if isinstance(row, (Model, dict)):
            return row
        values = list(objects[str(key)][0].values())
        return tuple.__new__(type(row), values) if isinstance(row, tuple) else values[0]

    return [rebuild(key, row) for key, row in rows.items()]


def _apply(objects: _Objects, changes: Changes) -> list[tuple[Model, str]]:
    """Change the objects, and return the instances' attributes that were assigned."""
    assigned = []
    for key, attributes in changes.items():
        for target in objects.get(key, ()):
            fields = _fields_of(target)
            for name, (old, text) in attributes.items():
                if old is not None and digest(_text_of(fields.get(name, _MISSING))) != old:
                    continue  # The row has a newer value.
                if isinstance(target, dict):
                    target[name] = CODEC.load(text)
                elif name == _ALIAS:
                    target._state.adding, target._state.db = False, text
                else:
                    setattr(target, name, CODEC.load(text))
                    assigned.append((target, name))
    return assigned


def _find_rows(rows: Mapping[Any, Any]) -> _Objects:
    """Return the instances in a queryset's rows, or a dict for each row of values."""
    return _find_instances(rows.values(), with_lists=True) or {
        str(key): [_as_dict(row)] for key, row in rows.items()
    }


def _as_dict(row: object) -> dict[str, Any]:
    if isinstance(row, dict):
        return row
    return {str(index): one for index, one in enumerate(row if isinstance(row, tuple) else [row])}


def _find_instances(values: Iterable[Any], *, with_lists: bool) -> _Objects:
    """Follow loaded relations. A parent's lists are skipped, because many rows can share them."""
    found: _Objects = {}
    pending, seen = [(one, with_lists) for one in values], set()
    for instance, follows_lists in pending:
        if not _is_instance(instance) or id(instance) in seen:
            continue
        seen.add(id(instance))
        key = _key_of(instance, f"new {len(found)}" if instance._state.adding else "")
        found.setdefault(key, []).append(instance)
        pending += [(one, False) for one in instance._state.fields_cache.values()]
        if follows_lists:
            lists = [one for one in _fields_of(instance).values() if type(one) is list]
            pending += [(one, True) for members in filter(has_instances, lists) for one in members]
    return found


def _is_instance(value: object) -> bool:
    return issubclass(type(value), Model)  # isinstance() would evaluate a lazy object.


def _key_of(instance: Any, number: str = "") -> str:
    return f"{instance._meta.label} {number or instance.pk}"


def _fields_of(row: Any) -> dict[str, Any]:
    """Return a copy of a row's attributes, including its annotations and prefetched lists."""
    return row.copy() if isinstance(row, dict) else vars(row) | prefetched(row)


def _public_fields_of(row: Any) -> dict[str, Any]:
    return {name: value for name, value in _fields_of(row).items() if not name.startswith("_")}


def _texts_of(instance: Model) -> dict[str, str]:
    return {name: _text_of(value) for name, value in _public_fields_of(instance).items()}


def _text_of(value: object) -> str:
    return dump_or_empty(value.name if isinstance(value, FieldFile) else value)


def _describe(value: Any) -> str:
    """Return a text by which values can be compared, or "" if they cannot."""
    return str(sorted(map(_key_of, value))) if has_instances(value) else _text_of(value)
