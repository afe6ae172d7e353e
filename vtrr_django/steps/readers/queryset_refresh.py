"""Bring the instances that a queryset loaded before its loop up to date.

A plain loop would get those instances, and the task may use them afterwards. Their values must
still be current, or saving one would undo an update that a step has made since.
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Any

from django.db.models import Model
from django.utils.functional import cached_property

from vtrr_django.steps.readers.base import LoopCall
from vtrr_django.steps.records import refuse
from vtrr_django.steps.rows import Rows, prefetched, set_prefetched

_CACHED = (cached_property, functools.cached_property)


class LoadedRows:
    """The instances in a queryset's cache. They keep the fields that the task has assigned."""

    def __init__(self, rows: Rows, call: LoopCall) -> None:
        self._instances, self._loop = rows.cached, call.name
        self._follows_work = call.job.has_progressed
        owners = {None, *map(id, rows.cached.values())}
        assigned = [one for one in call.assigned if one.owner in owners]
        self._certain = {one.name for one in assigned if one.is_certain}
        self._possible = {one.name for one in assigned}

    def refresh(self, rows: Iterable[tuple[Any, Any]]) -> None:
        """Copy rows that were just read, each after its key, to the loaded instances."""
        if not self._instances:
            return
        refresh = _Refresh()
        for key, row in rows:
            if key in self._instances:
                refresh.copy(row, old := self._instances[key], self._kept(row, old))
        refresh.finish()

    def _kept(self, new: Any, old: Any) -> set[str]:
        """Return the fields that the task has changed. Fail if a step may have changed them too."""
        kept = set(self._certain)
        for field in old._meta.concrete_fields if self._possible else ():
            names, value = {field.name, field.attname}, vars(old).get(field.attname)
            if isinstance(value, (dict, list)):
                names.add(f"{field.name}[]")
            is_unclear = names & self._possible and not names & kept
            if is_unclear and vars(new).get(field.attname, value) != value:
                if self._follows_work:
                    refuse(
                        self._loop,
                        f"The loaded rows' {field.name!r} differs from the database. Either the "
                        "task has not saved it, or a step has updated it. Pass rows.all() for the "
                        "database's values, or list(rows) for those in memory.",
                    )
                kept.add(field.name)
        return kept

    def get(self, key: object, row: object) -> object:
        return self._instances.get(key, row)


class _Refresh:
    """Copies the values of new instances, and of their related ones, to the old instances."""

    def __init__(self) -> None:
        self._done: set[int] = set()
        self._pending: list[tuple[Any, Any]] = []
        self._unread: list[Any] = []

    def copy(self, new: Any, old: Any, kept: Collection[str] = ()) -> None:
        self._done.add(id(old))
        fields = [one for one in old._meta.concrete_fields if {one.name, one.attname} & {*kept}]
        kept = {*kept, *(one.name for one in fields), *(one.attname for one in fields)}
        self._copy_relations(new, old, kept)
        self._copy_values(new, old, kept)

    def _copy_values(self, new: Any, old: Any, kept: Collection[str]) -> None:
        values, deferred = vars(old), new.get_deferred_fields()
        for name in values.keys() - vars(new).keys() - {*kept}:
            if name in deferred or isinstance(getattr(type(old), name, None), _CACHED):
                del values[name]
            elif _is_list_of_instances(values[name]):
                self._unread += values[name]
        for name, value in vars(new).items():
            if name in kept or name in ("_state", "_prefetched_objects_cache"):
                continue
            if _is_list_of_instances(value):  # It is the to_attr of a Prefetch.
                values[name] = self._match(value, values.get(name) or ())
            elif not _refers_to(value, new):
                values[name] = value
            elif name in {field.attname for field in old._meta.concrete_fields}:
                values[name] = value  # A file's descriptor binds it to its new instance.

    def _copy_relations(self, new: Any, old: Any, kept: Collection[str]) -> None:
        related = old._state.fields_cache
        for field in old._meta.concrete_fields:
            if field.is_relation and field.name not in kept and field.is_cached(old):
                key = vars(old).get(field.attname)
                if vars(new).get(field.attname, key) != key:
                    field.delete_cached_value(old)
        for name, one in new._state.fields_cache.items():
            if name not in kept:
                [related[name]] = self._match([one], [related.get(name)])
        self._unread += [related[name] for name in related.keys() - new._state.fields_cache.keys()]
        lists, old_lists = prefetched(new), prefetched(old)
        for name, members in old_lists.items():
            if name in lists:
                set_prefetched(old, name, self._match(lists[name], members))
            else:  # An outer queryset has selected these, so only their values can be read again.
                self._unread += members or ()

    def _match(self, new: list[Any], old: Iterable[Any]) -> list[Any]:
        """Return the old instance for each new one that has one."""
        known = {one: one for one in old if isinstance(one, Model) and one.pk is not None}
        matched = [known.get(one, one) for one in new]
        self._pending += [pair for pair in zip(new, matched, strict=True) if pair[0] is not pair[1]]
        self._done.update(id(one) for one in new)
        return matched

    def finish(self) -> None:
        """Copy the related instances, and read those that the query has not returned."""
        while self._pending or self._unread:
            while self._pending:
                new, old = self._pending.pop()
                if id(old) not in self._done:
                    self.copy(new, old)
            groups = defaultdict(list)
            for one in self._unread:
                if one is not None and not one._state.adding and id(one) not in self._done:
                    groups[type(one), one._state.db].append(one)
            self._unread = []
            for (model, alias), instances in groups.items():
                rows = Rows(model._base_manager.using(alias))
                found = dict(rows.read_keys(list({one.pk for one in instances})))
                self._pending += [(found[one.pk], one) for one in instances if one.pk in found]


def _is_list_of_instances(value: Any) -> bool:
    return type(value) is list and bool(value) and all(isinstance(one, Model) for one in value)


def _refers_to(value: object, instance: Model) -> bool:
    """Return whether a value is bound to an instance, as a field tracker or a patched method is."""
    return callable(value) or any(
        one is instance for one in getattr(value, "__dict__", {}).values()
    )
