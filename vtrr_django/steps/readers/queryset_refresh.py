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

from vtrr_django.steps.loaded import changed_attributes, mark_unchanged, unchanged_among
from vtrr_django.steps.readers.base import LoopCall
from vtrr_django.steps.rows import Rows, prefetched, set_prefetched
from vtrr_django.steps.stamps import stamp_of

_CACHED = (cached_property, functools.cached_property)


class LoadedRows:
    """The instances in a queryset's cache. They keep the values that the task has changed."""

    def __init__(self, rows: Rows, call: LoopCall) -> None:
        self._instances, self._call = rows.cached, call
        passed = (call.job.names & call.job.saved.keys()) - {call.name}  # Also by earlier runs
        self._follows_work, self._has_warned = call.job.has_progressed or bool(passed), False
        self._kept: dict[int, set[str]] = {}
        self._done: set[int] = set()
        self._pending: list[tuple[Any, Any]] = []
        self._unread: list[Any] = []

    def get(self, key: object, row: object) -> object:
        return self._instances.get(key, row)

    def refresh(self, rows: Iterable[tuple[Any, Any]]) -> None:
        """Copy rows that were just read, each after its key, to the loaded instances."""
        if self._instances:
            for key, row in rows:
                if key in self._instances:
                    self._copy(row, self._instances[key])
            self._copy_related()
            self._done.clear()

    def saved_changes(self, rows: Iterable[Any]) -> set[str]:
        """Return the fields that were changed above the loop, and that these rows have saved."""
        changed = ((row, self._kept.pop(id(row))) for row in rows if id(row) in self._kept)
        return {name for row, kept in changed for name in unchanged_among(row, kept, in_loop=True)}

    def _copy(self, new: Any, old: Any) -> None:
        self._done.add(id(old))
        if (kept := changed_attributes(old, new)) is None:
            kept = self._kept_without_record(new, old)
        kept = {name for name in kept if stamp_of(old, name) not in self._call.job.stored}
        if kept:
            self._kept[id(old)] = kept.copy()
        kept |= {one.name for one in old._meta.concrete_fields if one.attname in kept}
        self._copy_relations(new, old, kept)
        self._copy_values(new, old, kept)
        mark_unchanged(old, vars(old).keys() - kept)

    def _kept_without_record(self, new: Any, old: Any) -> set[str]:
        """Keep the values in memory, as a plain loop would, unless a step may have updated them."""
        own, stored = vars(old), vars(new)
        names = {one.attname for one in old._meta.concrete_fields} & own.keys() & stored.keys()
        different = {name for name in names if own[name] != stored[name]}
        if different and not self._has_warned:
            self._has_warned = True
            self._call.hooks.warn(
                f"cannot tell whether it has changed {old._meta.label}.{min(different)} before "
                f"loop {self._call.name!r}, and uses the value in "
                f"{'the database' if self._follows_work else 'memory'}. Pass list(rows) for the "
                "values in memory, or rows.all() for those in the database."
            )
        return set() if self._follows_work else different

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

    def _copy_related(self) -> None:
        """Copy the related instances, and read those that the query has not returned."""
        while self._pending or self._unread:
            while self._pending:
                new, old = self._pending.pop()
                if id(old) not in self._done:
                    self._copy(new, old)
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
