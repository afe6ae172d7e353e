"""Let loops read querysets, and let steps return model instances."""

from __future__ import annotations

from collections import defaultdict
from functools import reduce
from operator import getitem
from typing import Any

from django.apps import apps
from django.db.models import Model, QuerySet
from django.db.models.manager import BaseManager

from vtrr_django.db.querysets import Rows
from vtrr_django.db.steps_readers import queryset_reader
from vtrr_django.domain.payloads.sizes import MAX_DEPTH
from vtrr_django.domain.steps.items import LoopCall, Reader
from vtrr_django.domain.steps.orm import Orm
from vtrr_django.domain.steps.state import refuse


class DjangoOrm(Orm):
    """An instance's place is a list of its model's label, its database and its path."""

    def reader_of(self, call: LoopCall, items: object) -> Reader | None:
        is_queryset = isinstance(items, (QuerySet, BaseManager))
        return queryset_reader(call, items.all()) if is_queryset else None  # type: ignore[attr-defined]

    def dump_instances(self, name: str, result: object) -> tuple[object, list[Any]]:
        places: list[Any] = []

        def dump(value: object, path: list[Any]) -> object:
            if len(path) > MAX_DEPTH:
                refuse(name, f"The result is nested more than {MAX_DEPTH} levels deep.")
            if isinstance(value, dict):
                return {key: dump(item, [*path, key]) for key, item in value.items()}
            if isinstance(value, (list, tuple)):
                return [dump(item, [*path, index]) for index, item in enumerate(value)]
            if not isinstance(value, Model):
                return value
            if value._state.adding:
                refuse(name, f"The {value._meta.object_name} that it returned is not saved.")
            places.append([value._meta.label, value._state.db, path])
            return value.pk

        return dump(result, []), places

    def load_instances(self, result: Any, places: list[Any]) -> Any:
        root, wanted = [result], defaultdict(list)
        for label, alias, path in places:
            parts: list[Any] = [0, *path]
            wanted[label, alias].append((reduce(getitem, parts[:-1], root), parts[-1]))
        for (label, alias), slots in wanted.items():
            model = apps.get_model(label)
            keys = [_key(model, container[last]) for container, last in slots]
            found = dict(Rows(model._base_manager.using(alias)).read_keys(keys))
            for (container, last), key in zip(slots, keys, strict=True):
                container[last] = found[key] if key in found else _missing(model, alias, key)
        return root[0]


def _key(model: Any, stored: Any) -> Any:
    """A new instance has its key as it was passed, which may be the text of a number or a UUID."""
    if not model._meta.is_composite_pk:
        return model._meta.pk.to_python(stored)
    return tuple(
        one.to_python(part) for one, part in zip(model._meta.pk_fields, stored, strict=True)
    )


def _missing(model: Any, alias: str, key: object) -> Any:
    """Return an instance with only its key, because a later step may have deleted the row."""
    instance = model.from_db(alias, [], [])
    instance.pk = key
    return instance
