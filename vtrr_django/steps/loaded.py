"""Record the values that a job's model instances had when they were last loaded or saved.

Django doesn't track changes, so only such a record shows whether an instance differs from its row
because it is outdated, or because the task has changed it.

Jobs without a loop are recorded too, so only a loop's comparison may run a value's code.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextvars import ContextVar, Token
from functools import cache, wraps
from types import FunctionType
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db.models import FileField, Model, QuerySet
from django.db.models.fields.files import FieldFile
from django.db.models.query_utils import DeferredAttribute
from django.db.models.signals import post_save

from vtrr_django.steps.copies import IMMUTABLE, Copy, is_object
from vtrr_django.steps.equivalence import are_equivalent
from vtrr_django.steps.rows import cached_rows, has_instances
from vtrr_django.steps.scopes import Scope, entered_scope
from vtrr_django.steps.source import may_loop
from vtrr_django.steps.stamps import key_text, row_stamp_of, stamp_of

IS_RECORDING: Final = ContextVar("vtrr_is_recording", default=False)

MAX_STORED: Final = 10_000
"""How many of the values that a step has saved are kept with its result."""

_ROWS_PER_STORED: Final = 100
"""Keeps a step for each row of a long list from reading that whole list."""

_records: WeakKeyDictionary[object, tuple[Any, ...]] = WeakKeyDictionary()
"""By each instance's ``_state``, because instances of one row are equal. Pickles don't have it.

A record is a shared tuple of names, followed by the values. A dict would be three times as large.
"""
_names: dict[tuple[str, ...], tuple[str, ...]] = {}

_reloaded: WeakKeyDictionary[object, dict[str, object]] = WeakKeyDictionary()
"""What an instance has since read from its own row. A library may bypass our wrapper for that."""


def start_recording(task: object) -> Token[bool]:
    """Record the instances that this context loads, if a task's function may reach a loop."""
    if is_needed := IS_RECORDING.get() or may_loop(task):
        _install()
    return IS_RECORDING.set(is_needed)


def changed_attributes(instance: Model, current: Model) -> set[str] | None:
    """Return the attributes that differ from both the record and the ``current`` row, if known."""
    if (record := _read(instance)) is None:
        return None
    values = _snapshot(instance, record.keys() | _field_attributes(type(instance)))
    values = {name: value for name, value in values.items() if value != record.get(name, ...)}
    stored, reloaded = _snapshot(current, values), _reloaded.get(instance._state, {})
    return {
        name
        for name, value in values.items()
        if value not in (stored.get(name, ...), reloaded.get(name, ...))
        if not any(_was_only_read(instance, name, one, value) for one in (record, reloaded))
    }


def _was_only_read(instance: Model, name: str, record: dict[str, object], value: object) -> bool:
    if name not in record or name not in _field_attributes(type(instance)):
        return False
    if not is_object(record[name]) and name not in _converted_attributes(type(instance)):
        return False
    return are_equivalent(instance._meta.get_field(name), record[name], value)


def unchanged_among(instance: Model, names: Iterable[str], *, in_loop: bool) -> set[str]:
    """Return the attributes that haven't changed. In a loop, a change by reading doesn't count."""
    record = _read(instance) or {}
    return {
        name
        for name, value in _snapshot(instance, record.keys() & names).items()
        if value == record[name] or (in_loop and _was_only_read(instance, name, record, value))
    }


def mark_unchanged(instance: Model, names: Iterable[str] | None) -> None:
    """Record the present values of some fields or attributes, or of all fields."""
    if (record := _read(instance)) is not None:
        fields = _field_attributes(type(instance))
        attributes = {fields.get(name, name) for name in (fields if names is None else names)}
        _write(instance, record | _snapshot(instance, attributes))
        if reloaded := _reloaded.get(instance._state):
            for name in attributes:
                reloaded.pop(name, None)


def saved_fields(inputs: Iterable[Any], stored: Collection[int]) -> list[str]:
    """Return the fields that a step has saved, unless they are still changed in one of its rows."""
    saved, unsaved = set[str](), set[str]()
    for row in _rows_among(inputs, most=_ROWS_PER_STORED * len(stored)):
        names = _field_attributes(type(row)).keys() & vars(row).keys()
        saved |= {name for name in names if stamp_of(row, name) in stored}
        unsaved |= names - unchanged_among(row, names, in_loop=False)
    return sorted(saved - unsaved)


def saved_objects(inputs: Iterable[Any], step: Scope) -> dict[str, list[str]]:
    """Return, for each of a step's rows, the fields with an object that the step has saved.

    :func:`saved_fields` can miss those, because reading an object can look like changing it.
    """
    names = step.saved_objects
    rows = _rows_among(inputs, most=_ROWS_PER_STORED * len(names))
    return {row_stamp_of(row): sorted(names[id(row)]) for row in rows if id(row) in names}


def mark_saved(
    inputs: Sequence[Any], names: Collection[str], objects: Mapping[str, list[str]]
) -> None:
    """Treat the fields that a skipped step had saved as unchanged, even after a ``+=``."""
    for row in _rows_among(inputs) if names else ():
        mark_unchanged(row, names)
    for row in _rows_among(inputs, most=_ROWS_PER_STORED * len(objects)) if objects else ():
        mark_unchanged(row, objects.get(row_stamp_of(row), ()))


def _rows_among(inputs: Iterable[Any], most: int = sys.maxsize) -> Iterator[Model]:
    for one in inputs:
        rows = [one] if issubclass(type(one), Model) else cached_rows(one)
        if len(rows) <= most:
            yield from (row for row in rows if _is_recorded(row))


def _is_recorded(value: Any) -> bool:
    return issubclass(type(value), Model) and value._state in _records


def _on_save(
    instance: Any = None, update_fields: Collection[str] | None = None, **kwargs: Any
) -> None:
    """Receive ``post_save``. Projects that send it themselves may omit arguments."""
    if _is_recorded(instance):
        _mark_stored(instance, update_fields)


def _mark_stored(instance: Model, update_fields: Collection[str] | None) -> None:
    """Record which fields were saved, also in the running steps, which a later run will skip."""
    if (record := _read(instance)) is not None and (scope := entered_scope()) is not None:
        fields = _field_attributes(type(instance))
        values = _snapshot(instance, fields)
        names = update_fields or [one for one in fields if values.get(one) != record.get(one)]
        objects = [one for one in names if is_object(values.get(one))]
        for step in (one for one in scope.chain if one.step_name and len(one.stored) < MAX_STORED):
            step.stored.update(stamp_of(instance, fields.get(one, one)) for one in names)
            if objects:
                step.saved_objects.setdefault(id(instance), set()).update(objects)
    mark_unchanged(instance, update_fields)


def _read(instance: Model) -> dict[str, object] | None:
    record = _records.get(instance._state)
    return None if record is None else dict(zip(record[0], record[1:], strict=True))


def _write(instance: Model, values: dict[str, object]) -> None:
    names = tuple(values)
    _records[instance._state] = (_names.setdefault(names, names), *values.values())


@cache
def _field_attributes(model: Any) -> dict[str, str]:
    return {name: f.attname for f in model._meta.concrete_fields for name in (f.name, f.attname)}


@cache
def _converted_attributes(model: Any) -> set[str]:
    """Return the fields whose descriptor may replace a value that is read, as MoneyField's does."""
    return {
        field.attname
        for field in model._meta.concrete_fields
        if type(inspect.getattr_static(model, field.attname, None)) is not DeferredAttribute
        and not isinstance(field, FileField)  # Only a file's name is recorded.
    }


def _snapshot(instance: Model, names: Collection[str] | None = None) -> dict[str, object]:
    return {
        name: value if type(value) in IMMUTABLE else _fingerprint(instance, name, value)
        for name, value in vars(instance).items()
        if names is None or name in names
        if name[0] != "_" or name in _field_attributes(type(instance))
    }


def _fingerprint(instance: Model, name: str, value: Any) -> object:
    """Describe a value that can change in place. An object that is no field only has its id."""
    if issubclass(type(value), FieldFile):
        return value.name
    is_container = type(value) in (dict, list, set) and not has_instances(value)
    if not is_container and name not in _field_attributes(type(instance)):
        return id(value)
    return Copy(value, is_compact=name not in _converted_attributes(type(instance)))


def _record_loaded(rows: Iterable[Any]) -> None:
    for row in rows:
        if issubclass(type(row), Model) and row._state not in _records:
            _write(row, _snapshot(row))
            if related := vars(row._state).get("fields_cache"):  # Reading it would create it.
                _record_loaded(related.values())


def _wrap_fetch_all(fetch: Callable[..., None]) -> Callable[..., None]:
    def fetch_all(self: Any) -> None:
        is_new = self._result_cache is None
        fetch(self)
        if is_new and self._fields is None and IS_RECORDING.get():
            _record_loaded(rows := self._result_cache)
            if len(rows) == 1 and _is_same_row(rows[0], owner := self._hints.get("instance")):
                _reloaded.setdefault(owner._state, {}).update(_snapshot(rows[0]))

    return fetch_all


def _is_same_row(row: Any, other: Any) -> bool:
    """Compare two recorded instances without ``==``, which a model or its key may override."""
    return (
        _is_recorded(row)
        and _is_recorded(other)
        and row._meta.concrete_model is other._meta.concrete_model
        and key_text(row) == key_text(other)
    )


def _wrap_bulk_update(update: Callable[..., object]) -> Callable[..., object]:
    def bulk_update(self: Any, objs: Any, fields: Any, *args: Any, **kwargs: Any) -> object:
        count = update(self, objs := tuple(objs), fields, *args, **kwargs)
        for instance in objs:
            _mark_stored(instance, fields)
        return count

    return bulk_update


def _wrap_refresh_from_db(refresh: Callable[..., None]) -> Callable[..., None]:
    def refresh_from_db(
        self: Any, using: Any = None, fields: Any = None, *args: Any, **kwargs: Any
    ) -> None:
        refresh(self, using, fields, *args, **kwargs)
        mark_unchanged(self, fields)

    return refresh_from_db


def _wrap_fetch_many(fetch: Callable[..., None]) -> Callable[..., None]:
    def fetch_many(self: Any, instances: Any) -> None:
        deferred = [one for one in instances if self.field.attname not in vars(one)]
        fetch(self, instances)
        for instance in deferred:
            mark_unchanged(instance, [self.field.attname])

    return fetch_many


_unwrapped: dict[tuple[type, str], Callable[..., Any]] = {
    (QuerySet, "_fetch_all"): _wrap_fetch_all,
    (QuerySet, "bulk_update"): _wrap_bulk_update,
    (Model, "refresh_from_db"): _wrap_refresh_from_db,
    (DeferredAttribute, "fetch_many"): _wrap_fetch_many,  # Since Django 6.1
}
"""The methods that load or store an instance's values without sending a signal."""


def _install() -> None:
    """Wrap each method once. One that a test has mocked waits for a later job."""
    _connect()
    for owner, name in tuple(_unwrapped):
        method: Any = getattr(owner, name, None)
        is_real = isinstance(method, FunctionType) and not hasattr(method, "mock")
        if is_real and (wrap := _unwrapped.pop((owner, name), None)):
            setattr(owner, name, wraps(method)(wrap(method)))


@cache
def _connect() -> None:
    post_save.connect(_on_save)
