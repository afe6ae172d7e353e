"""The values that ``state()`` returns.

Each step and loop saves a snapshot, which a later run restores when it skips them. Code between
steps therefore sees the same values again, and its changes count only once.

A state is a plain container that is compared with its last copy, because a subclass that tracks
changes would miss those made through aliases or ``heapq``.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from copy import deepcopy
from itertools import compress, count
from operator import attrgetter, ne
from typing import Any, Final, NoReturn

from vtrr_django.domain.payloads.sizes import MAX_DEPTH
from vtrr_django.domain.values import describe_kind, simplify
from vtrr_django.exceptions import ValidationError
from vtrr_django.steps.codec import CODEC, Unsupported, container_kind
from vtrr_django.steps.records import Saved, Snapshot

_MUTABLE: Final = (dict, list, set)
_PLAIN: Final = frozenset((str, int, float, bool, type(None)))

_FEW: Final = 16
"""Containers up to this size are copied. Larger ones are compared with their last copy."""

_CHECK_RATIO: Final = 20
"""Between items, the next size check waits this many times as long as the last one took."""


class StateVariable:
    """Tracks the ``value`` that one ``state()`` call returned, to save and restore copies of it.

    ``key`` is its name in saved records. Each finished step or item that changes the value gives it
    a new version number, and ``passed`` is the highest that this run has restored or created.
    """

    def __init__(
        self,
        name: str,
        depth: int,
        default: object,
        saved: Mapping[str, Saved],
        check_size: Callable[[str, int], None],
    ) -> None:
        self.key, self._path, self._check_size = f"{depth} {name}", f"state {name!r}", check_size
        if not isinstance(default, _MUTABLE):
            self.refuse(
                f"The job must be able to change the value in place, so it cannot be "
                f'{describe_kind(default)}. Use a dict, as in {{"count": 0}}.'
            )
        self.value: Any = default
        self._last, self._check_at = Snapshot(0, ()), 0.0
        found = [self.snapshot(), *_snapshots(saved, self.key)]
        self._last = self._newest = max(reversed(found), key=attrgetter("version"))
        self.value = deepcopy(self._newest.value)
        self.passed = 0
        self._detour: tuple[Snapshot, Snapshot] | None = None

    def refuse(self, problem: str) -> NoReturn:
        raise ValidationError(self._path, problem) from None

    def restore(self, snapshot: Snapshot) -> None:
        """Restore a saved copy of the value, unless this run has already reached a newer one."""
        if snapshot.version >= self.passed:
            self._set(snapshot)
            self.passed = snapshot.version

    def _set(self, snapshot: Snapshot) -> None:
        _fill(self.value, snapshot.value, set())
        self._last = snapshot

    @property
    def version(self) -> int:
        return self._last.version

    def begin_work(self) -> Snapshot:
        """Set the ``state()`` value to its newest saved version before new work, and copy it.

        After a retry or a deployment, that version can come from a step further down in the task.
        """
        snapshot = self.snapshot(measures=False)
        if snapshot.version >= self._newest.version:
            return snapshot
        self._set(self._newest)
        self._detour = self.snapshot(measures=False), snapshot
        return self._detour[0]

    def end_work(self, begun_with: Snapshot) -> None:
        """Undo the :meth:`begin_work` that returned ``begun_with``, unless the value changed."""
        if self._detour and self._detour[0] is begun_with and self.passed < self.version:
            self._set(self._detour[1])

    def snapshot(self, *, measures: bool = True) -> Snapshot:
        """Copy the value, or raise ValidationError. ``measures`` forces a check of its size."""
        try:
            self._last = last = Snapshot(self._last.version, _copy(self.value, self._last.value, 0))
        except Unsupported as error:
            self.refuse(f"Cannot store {error}. Use plain values and containers.")
        now = time.monotonic()
        if measures or now >= self._check_at:
            self._check_size(self._path, len(last.text))
            self._check_at = now + _CHECK_RATIO * (time.monotonic() - now)
        return last

    def count_change(self, snapshot: Snapshot) -> None:
        """Give a new version number to a copy of the value that a finished step or item changed."""
        if snapshot.version < self._newest.version:
            self.refuse(
                "An item that failed earlier has changed it, but so have later steps or loops. "
                "Give each loop its own state, and restart the job."
            )
        self.passed = snapshot.version = snapshot.version + 1


def _snapshots(saved: Mapping[str, Saved], key: str) -> Iterator[Snapshot]:
    for one in list(saved.values()):
        if key in one.states:
            yield one.states[key]
        yield from _snapshots(one.inner, key)


def _copy(value: Any, before: Any, depth: int) -> Any:
    """Return a deep copy, which shares its unchanged parts with an earlier copy."""
    if type(value) in _PLAIN or value is before:
        return value
    if not container_kind(value):
        CODEC.encode(value := value if isinstance(value, tuple) else simplify(value))
        return value
    if depth > MAX_DEPTH:
        raise Unsupported(f"a value that is nested more than {MAX_DEPTH} levels deep")
    if type(before) is not type(value):
        before = type(value)()
    if isinstance(value, (set, frozenset)):
        CODEC.encode(value - before)
        return value.copy()
    if isinstance(value, dict):
        return _copy_dict(value, before, depth + 1)
    if len(value) > _FEW and value == before:
        return before
    items = list(before)
    del items[len(value) :]
    for index in _changed(value, before):
        old = before[index] if index < len(before) else None
        items[index : index + 1] = [_copy(value[index], old, depth + 1)]
    return items if isinstance(value, list) else tuple(items)


def _copy_dict(value: dict[Any, Any], before: dict[Any, Any], depth: int) -> dict[Any, Any]:
    keys = list(value)
    if len(keys) > _FEW and keys[: len(before)] == list(before):
        keys = [keys[index] for index in _changed(list(value.values()), list(before.values()))]
        copy = before.copy() if keys else before
    else:
        copy = value.copy()
    for key in keys:
        if type(key) not in _PLAIN:
            CODEC.encode(key)
        copy[key] = _copy(value[key], before.get(key), depth)
    return copy


def _changed(items: Any, before: Any) -> Iterator[int]:
    """Yield the indexes where ``items`` differs from ``before``, or all if there are only a few."""
    if len(items) <= _FEW:
        before = ()
    elif items[: len(before)] != before:
        yield from compress(count(), map(ne, items, before))
    yield from range(len(before), len(items))


def _fill(target: Any, source: Any, filled: set[int]) -> Any:
    """Return a copy of ``source``, refilling ``target`` in place as the job may hold its parts."""
    if type(target) is not type(source) or not isinstance(target, _MUTABLE) or id(target) in filled:
        return deepcopy(source)
    filled.add(id(target))
    if isinstance(target, list):
        old = iter(target)
        target[:] = [_fill(next(old, None), item, filled) for item in source]
        return target
    if isinstance(target, dict):
        source = {key: _fill(target.get(key), item, filled) for key, item in source.items()}
    target.clear()
    target.update(source)
    return target
