"""Let steps return model instances.

They are read again by their keys, and get their unsaved changes back.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import astuple, dataclass, field
from functools import reduce
from operator import getitem
from typing import Any

from django.apps import apps
from django.db.models import Model, prefetch_related_objects
from django.db.models.fields.files import FieldFile

from vtrr_django.domain.context.idle_loop import without_idle_loop
from vtrr_django.domain.payloads.sizes import MAX_DEPTH
from vtrr_django.steps.codec import CODEC, Unsupported
from vtrr_django.steps.records import refuse
from vtrr_django.steps.rows import Rows


@dataclass
class _InstanceLocation:
    """An instance in a result, which has its key at ``path``. An unsaved one has no ``alias``.

    Attributes:
        relations: The related objects that it had loaded.
        changes: The attributes that differed from its row, each with the row's value and its own.
    """

    label: str
    alias: str | None
    path: list[Any]
    relations: list[str]
    changes: dict[str, list[Any]] = field(default_factory=dict)


def dump_instances(name: str, result: object) -> tuple[object, str]:
    """Return the result with keys in place of model instances, and a text to restore them."""
    places: list[_InstanceLocation] = []
    instances: list[Model] = []

    def dump(value: object, path: list[Any]) -> object:
        if len(path) > MAX_DEPTH:
            refuse(name, f"The result is nested more than {MAX_DEPTH} levels deep.")
        if isinstance(value, dict):
            return {key: dump(item, [*path, key]) for key, item in value.items()}
        if isinstance(value, (list, tuple)):
            return [dump(item, [*path, index]) for index, item in enumerate(value)]
        if not isinstance(value, Model):
            return value
        alias = None if value._state.adding or value.pk is None else value._state.db
        fields: Any = value._meta.concrete_fields
        relations = [one.name for one in fields if one.is_relation and one.is_cached(value)]
        places.append(_InstanceLocation(value._meta.label, alias, path, relations))
        instances.append(value)
        return value.pk if alias else None

    keys = dump(result, [])
    for place, own, row in zip(places, instances, _read(keys, places), strict=True):
        stored = _attributes(row) if place.alias else {}
        for key, value in _attributes(own).items():
            if key not in stored or stored[key] != value:
                place.changes[key] = [stored.get(key), value]
    return keys, CODEC.dump([list(astuple(one)) for one in places]) if places else ""


@without_idle_loop()
def load_instances(result: Any, text: str) -> Any:
    """Put the model instances that ``text`` describes back into a step's saved result."""
    places = [_InstanceLocation(*one) for one in CODEC.load(text)]
    root, related = [result], defaultdict(list)
    for place, row in zip(places, _read(result, places), strict=True):
        stored = _attributes(row) if place.alias and place.changes else {}
        for key, (before, value) in place.changes.items():
            if stored.get(key) == before:  # Otherwise, the row has a newer value.
                vars(row)[key] = value
        if not row.get_deferred_fields():
            related[place.label, place.alias, tuple(place.relations)].append(row)
        path: list[Any] = [0, *place.path]
        reduce(getitem, path[:-1], root)[path[-1]] = row
    for (_, _, relations), rows in related.items():
        prefetch_related_objects(rows, *relations)
    return root[0]


def _attributes(instance: Model) -> dict[str, Any]:
    """Return the fields and annotations that can be stored. An expression such as F() cannot."""
    found = {}
    for name, value in vars(instance).items():
        if not name.startswith("_"):
            with suppress(Unsupported):
                plain = value.name if isinstance(value, FieldFile) else value
                found[name] = CODEC.decode(CODEC.encode(plain))
    return found


def _read(result: Any, places: Sequence[_InstanceLocation]) -> list[Any]:
    """Return an instance for each place, with one query for each model."""
    wanted: dict[tuple[Any, str | None], dict[int, Any]] = defaultdict(dict)
    for index, place in enumerate(places):
        model = apps.get_model(place.label)
        key = _key(model, reduce(getitem, place.path, result)) if place.alias else None
        wanted[model, place.alias][index] = key
    rows = {}
    for (model, alias), keys in wanted.items():
        queryset = model._base_manager.using(alias)
        found = dict(Rows(queryset).read_keys(list(keys.values()))) if alias else {}
        for index, key in keys.items():
            rows[index] = found[key] if key in found else _without_row(model, alias, key)
    return [rows[index] for index in sorted(rows)]


def _key(model: Any, stored: Any) -> Any:
    """Convert a saved primary key to its field's type. It may have been passed as text."""
    if not model._meta.is_composite_pk:
        return model._meta.pk.to_python(stored)
    parts = zip(model._meta.pk_fields, stored, strict=True)
    return tuple(one.to_python(part) for one, part in parts)


def _without_row(model: Any, alias: str | None, key: object) -> Any:
    """Return a new instance, or one with only its key, because a later step may have deleted it."""
    if alias is None:
        return model()
    instance = model.from_db(alias, [], [])
    instance.pk = key
    return instance
