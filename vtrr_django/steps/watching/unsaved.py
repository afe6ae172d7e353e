"""Tell whether a step or a loop has saved its changes to a model instance."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from vtrr_django.steps.loaded import is_equal, values_of
from vtrr_django.steps.rows import Rows

_MISSING: Final = object()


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
