"""Read the items of a sequence, a queryset or a function, starting at a saved position."""

from __future__ import annotations

import inspect
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple, NoReturn

from vtrr_django.domain.steps.state import Saved, State, load_value
from vtrr_django.domain.values import describe_kind
from vtrr_django.exceptions import ValidationError

FIRST_CHUNK, MAX_CHUNK = 100, 1000

CHUNK_SECONDS: Final = 1.0
"""Chunks only grow while they take less time, so that slow items are not read far ahead."""


class Item(NamedTuple):
    """An item, the cursor after it, and its key if its position doesn't identify it."""

    value: Any
    cursor: str = "null"
    key: str = ""


class Reader(ABC):
    """The items that a loop has not finished."""

    def __init__(self, name: str, items: Any, state: State) -> None:
        self._name, self._items, self._state = name, items, state

    @abstractmethod
    def start(self, saved: Saved) -> Saved:
        """Go to a saved position, and return it with its ``total`` if that is known."""

    @abstractmethod
    def has_more(self) -> bool:
        """Return whether there is another item."""

    @abstractmethod
    def fetch(self) -> Any:
        """Advance to that item. Pass the result to :meth:`item`."""

    def awaits(self, fetched: Any) -> bool:
        """Return whether an async loop must await that result first."""
        return False

    def item(self, fetched: Any) -> Item:
        return Item(fetched)

    def can_resume(self, item: Item) -> bool:
        """Return whether a later run could get an unfinished item again."""
        return True

    def _refuse(self, problem: str) -> NoReturn:
        raise ValidationError(f"step {self._name!r}", problem)


def reader_of(name: str, items: Any, state: State) -> Reader:
    """Return the reader for the argument of ``iterate()``, or raise ValidationError."""
    if hasattr(items, "order_by"):
        return _Rows(name, items.all(), state)
    if isinstance(items, Sequence):
        return _Elements(name, items, state)
    if callable(items):
        return _Pages(name, items, state)
    raise ValidationError(
        f"step {name!r}",
        "The items must be a queryset, a sequence, a range or a function of a cursor, not "
        f"{describe_kind(items)}. If their order is the same on every run, pass them as a list.",
    )


class _Elements(Reader):
    def start(self, saved: Saved) -> Saved:
        self._index = saved.done or 0
        if len(self._items) < (saved.total or 0):
            self._refuse(
                f"The sequence had {saved.total:,} items and now has {len(self._items):,}, so "
                "resuming could skip some. Create it with step(), or pass a queryset."
            )
        return replace(saved, total=len(self._items))

    def has_more(self) -> bool:
        return self._index < len(self._items)

    def fetch(self) -> Any:
        self._index += 1
        return self._items[self._index - 1]


class _Pages(Reader):
    """A function that takes a cursor, and returns an item and the next cursor."""

    def start(self, saved: Saved) -> Saved:
        self._cursor, self._is_first = saved.value, not saved.done
        return saved

    def has_more(self) -> bool:
        return self._is_first or self._cursor != "null"

    def fetch(self) -> Any:
        return self._items(load_value(self._cursor))

    def awaits(self, fetched: Any) -> bool:
        return inspect.isawaitable(fetched)

    def item(self, fetched: Any) -> Item:
        if inspect.iscoroutine(fetched):
            fetched.close()
            self._refuse("The function is async. Use aiterate() instead.")
        if not (isinstance(fetched, tuple) and len(fetched) == 2):
            self._refuse(
                "The function must return a tuple of an item and the next cursor, which is None "
                f"after the last item. It returned {describe_kind(fetched)}."
            )
        value, cursor = fetched
        cursor = None if cursor == "" else cursor  # Many APIs end with an empty token.
        self._cursor = self._state.dump_value(self._name, cursor, replaces=self._cursor)
        self._is_first = False
        return Item(value, self._cursor)


class _Rows(Reader):
    """A queryset, in the order of its primary key."""

    def __init__(self, name: str, rows: Any, state: State) -> None:
        query, key = rows.query, rows.model._meta.pk
        super().__init__(name, rows, state)
        names = ["pk", key.name, key.attname]
        while key.remote_field is not None and key.remote_field.parent_link:
            key = key.target_field
            names += [key.name, key.attname]
        order = [str(one) for one in query.order_by]
        is_by_key = not order or order[0].removeprefix("-") in names
        if query.is_sliced or query.combinator or query.distinct_fields or not is_by_key:
            self._refuse(
                "A queryset is read in the order of its primary key, so it cannot be sliced, "
                "combined or ordered by anything else. To keep its rows and order, iterate over "
                'step("ids", list, queryset.values_list("pk", flat=True)).'
            )
        direction = "-pk" if order and order[0].startswith("-") else "pk"
        self._items = rows.order_by(direction)
        # reverse() inverts any ordering.
        is_ascending = (direction == "pk") == query.standard_ordering
        self._after, self._until = ("pk__gt", "pk__lte") if is_ascending else ("pk__lt", "pk__gte")
        self._is_plain = len(query.alias_map) <= 1 or not (rows._fields or query.annotations)
        self._key_of = self._key_getter(names)
        self._chunk: deque[Any] = deque()
        self._size, self._read_at, self._is_last = FIRST_CHUNK, -CHUNK_SECONDS, False

    def _key_getter(self, names: Sequence[str]) -> Callable[[Any], Any]:
        if (fields := self._items._fields) is None:
            return attrgetter("pk")
        fields = fields or [one.attname for one in self._items.model._meta.concrete_fields]
        if (name := next((one for one in fields if one in names), None)) is None:
            self._refuse('values() and values_list() must include the primary key, as "pk".')
        kind = self._items._iterable_class.__name__
        if kind == "FlatValuesListIterable":
            return lambda row: row
        return itemgetter(name if kind == "ValuesIterable" else fields.index(name))

    def start(self, saved: Saved) -> Saved:
        if not saved.end:  # Otherwise, a loop that adds rows would never end.
            last = next(map(self._key_of, self._items.reverse()[:1]), None)
            end = self._state.dump_value(self._name, last)
            saved = replace(saved, total=self._items.count(), end=end)
        self._last, self._end = _load_key(saved.item or saved.value), _load_key(saved.end)
        self._is_last = self._end is None
        if saved.item:
            self._chunk.extend(self._reload(saved.item))
        return saved

    def can_resume(self, item: Item) -> bool:
        return bool(self._reload(item.key))

    def _reload(self, key: str) -> list[Any]:
        """Read an unfinished row, even if the job has changed it so that it no longer matches."""
        rows = self._items.filter(pk=_load_key(key))
        if (found := list(rows[:1])) or not self._is_plain:  # Joined values depend on the filter.
            return found
        rows.query.clear_where()
        return list(rows.filter(pk=_load_key(key))[:1])

    def has_more(self) -> bool:
        if not (self._chunk or self._is_last):
            self._read_chunk()
        return bool(self._chunk)

    def _read_chunk(self) -> None:
        if time.monotonic() < self._read_at + CHUNK_SECONDS:
            self._size = min(MAX_CHUNK, 2 * self._size)
        rest = {self._until: self._end} | ({} if self._last is None else {self._after: self._last})
        rows = list(self._items.filter(**rest)[: self._size])
        keys = list(map(self._key_of, rows))
        if len(set(keys)) < len(keys):
            self._refuse("The queryset returns some rows more than once. Add distinct().")
        self._chunk.extend(rows)
        self._last = keys[-1] if keys else self._last
        self._read_at, self._is_last = time.monotonic(), len(rows) < self._size

    def fetch(self) -> Any:
        return self._chunk.popleft()

    def item(self, fetched: Any) -> Item:
        key = self._state.dump_value(self._name, self._key_of(fetched))
        return Item(fetched, key, key)


def _load_key(text: str) -> Any:
    key = load_value(text)
    return tuple(key) if isinstance(key, list) else key  # It is a composite key.
