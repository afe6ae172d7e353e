"""Notice if a step or a loop changes a variable that the task still needs."""

from __future__ import annotations

import io
import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, cast

from django.db import Error as DatabaseError

from vtrr_django.steps.loaded import is_equal, is_instance, values_of, with_related
from vtrr_django.steps.rows import Rows
from vtrr_django.steps.watching import contents
from vtrr_django.steps.watching.source import Caller, Statement

MAX_OBJECTS: Final = 50_000
"""How many of the objects in one variable are watched. Beyond that, the loop's source decides."""

_FEW: Final = 200
"""This many objects are always watched and compared, even if the budget has no time left."""

_UNREADABLE: Final = (ValueError, TypeError, RuntimeError, OSError)
"""What reading an object may raise, as when it is closed or another thread is changing it."""

_PLAIN: Final = frozenset((str, int, float, bool, type(None)))
_UNBOUND: Final = object()

_MISSING: Final = object()


class Budget:
    """Limits one run's slow comparisons to a quarter of a second, plus 5% of its time."""

    def __init__(self) -> None:
        self._available_at = time.monotonic() - 5

    def has_time(self) -> bool:
        return time.monotonic() >= self._available_at

    @contextmanager
    def spending(self) -> Iterator[None]:
        began = time.monotonic()
        yield
        self._available_at += 20 * (time.monotonic() - began)


class Watch:
    """The task's variables before a step or a loop. ``states`` are the values that may change.

    ``changed`` gets the name of each variable that has changed, and the text to show for it.
    """

    def __init__(
        self, callers: Sequence[Caller], states: Collection[Any], budget: Budget, *, is_whole: bool
    ) -> None:
        self.changed: dict[str, str] = {}
        self._states, self._budget, self._is_whole = states, budget, is_whole
        self._seen, self._size, self._is_behind = set(map(id, states)), 0, False
        self._objects: list[tuple[str, object, contents.Reader, Sequence[object]]] = []
        self._rows: list[History] = []
        self._changed_rows: dict[History, None] = {}
        self._values = [(caller, self._add_variables(caller)) for caller in callers]

    def _add_variables(self, caller: Caller) -> dict[str, Any]:
        """Watch the objects in a function's variables, and return the variables that it needs."""
        statement, values, watched = caller.statement, caller.frame.f_locals, {}
        for name in caller.names():
            if not name[0].isalpha():
                continue
            value = values.get(name, _UNBOUND)
            if is_needed := name in (values if statement.needed is None else statement.needed):
                watched[name] = value
            if is_needed and contents.hides_change(statement, name, type(value)):
                self._assume_change(name, value)
            elif name in statement.folders and type(value) is str and self._is_whole:
                count = partial(contents.count_files, value)
                self._objects.append((name, value, count, before := count()))
                self._size += before[0]
            elif type(value) not in _PLAIN and value is not _UNBOUND:
                self._add_objects(statement, name, value, is_needed=is_needed)
        return watched

    def _assume_change(self, name: str, value: object) -> None:
        self._objects.append((name, value, list, [value]))  # It never compares equal.

    def _add_objects(
        self, statement: Statement, name: str, root: object, *, is_needed: bool
    ) -> None:
        """Watch what a variable contains. If it isn't needed, only its files matter."""
        pending, is_whole = [root], self._is_whole and is_needed
        for value in islice(pending, limit := MAX_OBJECTS if is_whole else _FEW):
            if id(value) in self._seen:
                continue
            if is_instance(value):
                if is_needed:
                    self._seen.add(id(value))
                    self._rows.append(History(name, value))
                    pending += with_related([value], with_lists=True)
                continue
            if contents.is_from_library(type(value)) and not statement.builds(name):
                continue
            with suppress(*_UNREADABLE):
                if read := contents.reader_of(value, max_length=None if is_whole else _FEW):
                    before = read()
                    parts = (one for one in before if type(one) not in _PLAIN)
                    pending += islice(parts, max(limit - len(pending), 0))
                    if is_needed or issubclass(type(value), io.IOBase):
                        self._seen.add(id(value))
                        self._objects.append((name, value, read, before))
                        self._size += len(before)
        if is_whole and len(pending) >= limit and statement.may_change(name):
            self._assume_change(name, root)

    def compare(self, *, is_last: bool = False, replayed: Collection[tuple[int, str]] = ()) -> None:
        """Compare the variables after an item or a step. This runs no query."""
        for caller, before in self._values:
            values = caller.frame.f_locals
            for name, old in before.items():
                new = values.get(name, _UNBOUND)
                if new is not old and not contents.are_same([old], [new]):
                    self.changed.setdefault(name, name)
        self._is_behind = True
        if self._size + 20 * len(self._rows) <= _FEW:
            self.catch_up(replayed)
        elif is_last or self._budget.has_time():
            with self._budget.spending():
                self.catch_up(replayed)
        if is_last:
            self._values, self._objects, self._rows = [], [], []

    def catch_up(self, replayed: Collection[tuple[int, str]] = ()) -> None:
        """Compare the objects, unless that was done after the last item."""
        if not self._is_behind:
            return
        self._is_behind, in_states = False, None
        self._changed_rows |= dict.fromkeys(one for one in self._rows if one.update(replayed))
        for name, value, read, before in self._objects:
            with suppress(*_UNREADABLE):
                if name not in self.changed and not contents.are_same(before, read()):
                    in_states = in_states or set(_containers(self._states))
                    if id(value) not in in_states:
                        self.changed[name] = name
        if in_states:
            self._objects = [one for one in self._objects if id(one[1]) not in in_states]

    def check_rows(self, *, is_last: bool) -> None:
        """Ask the database whether the changed rows were saved. During an outage, ask later."""
        if self._changed_rows and (is_last or self._budget.has_time()):
            with self._budget.spending(), suppress(DatabaseError):
                for variable, field in unsaved(list(self._changed_rows)):
                    self.changed.setdefault(variable, f"{variable}.{field}")
                self._changed_rows.clear()

    def suspects(self, saved_states: Collection[Any]) -> dict[str, str]:
        """Return the variables that a loop's source changes, for items that weren't watched."""
        in_states = set(_containers(saved_states))
        return {
            name: name
            for caller, values in self._values
            for name, value in values.items()
            if caller.statement.may_change(name)
            and not (id(value) in in_states or is_instance(value))
            and not contents.is_harmless(cast("Any", type(value)))
        }


def problems(changed: Mapping[str, str], subject: str, cure: str) -> dict[str, str]:
    """Return a message for each variable that a step or a loop has changed, by its name."""
    return {
        name: f"{subject} changes {text!r}, which a later run would lose. {cure}. If a later "
        f"run can do without its contents, as with a cache, rename it to '_{name}'."
        for name, text in changed.items()
    }


def _containers(values: Iterable[Any]) -> Iterator[int]:
    for value in values:
        if isinstance(value, contents.COLLECTIONS):
            yield id(value)
            yield from _containers(value.values() if isinstance(value, dict) else value)


class History:
    """The values that each attribute of a row in ``variable`` has had since it was last saved."""

    def __init__(self, variable: str, row: Any) -> None:
        self.variable, self.row, self.is_new = variable, row, row._state.adding
        self.values = {name: [value] for name, value in values_of(row).items()}

    def update(self, replayed: Collection[tuple[int, str]]) -> bool:
        """Add the current values, and return whether one is new. Ignore the ``replayed`` ones."""
        has_changed = False
        for name, value in values_of(self.row).items():
            is_deferred = hasattr(type(self.row), name)
            values = self.values.setdefault(name, [value if is_deferred else _MISSING])
            if not is_equal(values[-1], value) and (id(self.row), name) not in replayed:
                values.append(value)
                has_changed = True
        return has_changed


def unsaved(histories: Sequence[History]) -> Iterator[tuple[str, str]]:
    """Yield each variable and changed attribute whose row lacks it, or has an earlier value.

    Any other value in the database was rounded, computed, or written by another process.
    """
    groups = defaultdict(list)
    for one in histories:
        groups[type(one.row), one.row._state.db].append(one)
    for (model, alias), group in groups.items():
        keys = [one.row.pk for one in group if not one.is_new and one.row.pk is not None]
        rows = dict(Rows(model._base_manager.using(alias)).read_keys(keys))
        for one in group:
            if not (one.is_new or one.row.pk in rows):
                continue  # It was deleted.
            stored = {} if one.is_new else values_of(rows[one.row.pk])
            for name, (*earlier, last) in one.values.items():
                value, one.values[name] = stored.get(name, _MISSING), [last]
                is_outdated = any(value is _MISSING or is_equal(value, old) for old in earlier)
                if is_outdated and not is_equal(value, last):
                    yield one.variable, name
