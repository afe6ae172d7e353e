"""The three ways in which ``iterate()`` resumes a queryset: by cursor, by listed keys, or whole."""

from __future__ import annotations

import time
import weakref
from abc import abstractmethod
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from itertools import takewhile, zip_longest
from tempfile import SpooledTemporaryFile
from typing import Any, Final, NamedTuple
from uuid import uuid4

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.context.idle_loop import without_idle_loop
from vtrr_django.steps.changes import Changes, with_changes
from vtrr_django.steps.codec import CODEC
from vtrr_django.steps.identity import identity
from vtrr_django.steps.loaded import is_equal, is_instance, values_of, with_related
from vtrr_django.steps.readers.base import Awaiting, ItemReader, LoopCall
from vtrr_django.steps.readers.elements import Elements
from vtrr_django.steps.records import KEYS_PREFIX, Saved, load_value, refuse
from vtrr_django.steps.rows import Rows, is_evaluated
from vtrr_django.steps.scopes import Scope

FIRST_CHUNK, MAX_CHUNK = 100, 1000

CHUNK_SECONDS: Final = 1.0
"""Queries only grow while their rows take less time, so that slow items are not read far ahead."""

KEYS_PER_PAGE: Final = 1000
"""A part of the stored format."""

_PAGES_PER_SAVE: Final = 10
_MAX_SPOOLED_BYTES: Final = 256 * 1024


def queryset_reader(call: LoopCall, queryset: Any) -> ItemReader:
    """Return a queryset's reader. A loop that has begun keeps its way, and so its order."""
    if is_evaluated(queryset) and not call.saved.finished:
        refuse(
            call.name,
            "The queryset has already loaded its rows, which may be outdated or have unsaved "
            "changes. Add .all() to read them again, also after a prefetched relation's .all(), "
            "and change each row inside the loop. Then requeue the job.",
        )
    saved = call.saved
    # Up to 0.7.0, a loop ignored Meta.ordering. Only a cursor or a list of keys has its own order.
    rows = Rows(queryset, uses_meta=saved.details.get("uses_meta", not saved.has_progress))
    if not rows.is_divisible():
        return _WholeRows(call, rows)
    if "index" not in saved.details and (saved.end or (rows.direction and rows.has_serial_keys)):
        return _RowsByCursor(call, rows)
    return _RowsByKeys(call, rows)


def _load_key(text: str) -> Any:
    key = load_value(text)
    return tuple(key) if isinstance(key, list) else key  # It is a composite key.


def _describe(rows: Sequence[Any]) -> list[dict[str, Any]]:
    """Return the values of an item's rows, and of the related ones that were loaded with them."""
    if rows and is_instance(rows[0]):
        return [values_of(one) for one in with_related(rows, with_lists=True)]
    return [{"values": repr(one)} for one in rows]


def _row_obstacle(name: str, before: list[dict[str, Any]], after: list[dict[str, Any]]) -> str:
    """Return why a job must not yield inside an item, if its rows have changed since it began."""
    changed = (
        field
        for old, new in zip_longest(before, after, fillvalue=dict[str, Any]())
        for field in old | new
        if not is_equal(old.get(field), new.get(field))
    )
    return (field := next(changed, "")) and (
        f"The row of loop {name!r} has changed ({field!r}), so a later run would get other values. "
        "Loop over the primary keys, or leave that field out with defer()."
    )


class _ListedRow(NamedTuple):
    """A row, the number of listed keys up to it, and whether an earlier run has begun it."""

    key: Any
    value: Any
    number: int = 0
    has_begun: bool = False


class _KeyedRows(ItemReader):
    """Rows that are read a few at a time. Unfinished ones come first, even if they have changed."""

    _items: Rows
    _current: list[_ListedRow]

    def start(self) -> Awaiting[None]:
        yield from ()
        saved = self.position
        if saved.done and not saved.end:
            self._refuse_kind()
        self._check_kind(f"table {self._items.table}")
        self._size, self._read_at, self._is_last = FIRST_CHUNK, -CHUNK_SECONDS, False
        begun = [_load_key(saved.item)] if saved.item else []
        if saved.details.get("begun"):
            begun = CODEC.load(saved.details["begun"])
        found, number = self._reload(begun), saved.details.get("index", 0)
        self._rows = deque(
            _ListedRow(key, found[key], number, True) for key in begun if key in found
        )
        exist = [key in found for key in begun[: self._length()]]
        if saved.inner and not all(exist):
            if any(exist):
                self._refuse("Rows are gone from a chunk whose steps were saved. Restart the job.")
            self.position = replace(self.position, inner={})
        self._changes: Changes = saved.details.get("changes", {}) if self.position.inner else {}
        self._open(begun[-1] if begun else _load_key(saved.value))

    @abstractmethod
    def _open(self, last_key: object) -> None:
        """Prepare to read the rows after a key. In the first run, find the loop's end."""

    @abstractmethod
    def _query(self, size: int) -> list[_ListedRow]:
        """Read up to this many rows, and set ``_is_last``."""

    def _reload(self, keys: Sequence[Any]) -> dict[Any, Any]:
        found = dict(self._items.read_keys(keys)) if keys else {}
        if changed := [key for key in keys if key not in found]:
            found.update(self._items.read_keys(changed, is_filtered=False))
        return found

    def _check_distinct(self, keys: Sequence[Any]) -> None:
        if len(set(keys)) < len(keys):
            self._refuse("The queryset returns some rows more than once. Add distinct().")

    def _dump_key(self, key: object) -> str:
        return str(key) if type(key) is int else self._call.job.dump_value(self._call.name, key)

    def has_more(self) -> Awaiting[bool]:
        yield from ()
        length, rows = self._length(), self._rows
        while len(rows) < length and not self._is_last:
            if time.monotonic() < self._read_at + CHUNK_SECONDS:
                self._size = min(MAX_CHUNK, 2 * self._size)
            rows.extend(self._query(max(self._size, length - len(rows))))
            self._read_at = time.monotonic()
        self._current = [rows.popleft() for _ in range(min(length, len(rows)))]
        return bool(self._current)

    def read(self) -> Awaiting[list[Any]]:
        yield from ()
        rows = {row.key: row.value for row in self._current}
        values = with_changes(rows, self._changes) if self._changes else list(rows.values())
        self._first = _describe(values)
        return values

    def obstacle(self) -> str:
        found = self._reload([row.key for row in self._current])
        rows = [found[row.key] for row in self._current if row.key in found]
        return _row_obstacle(self._call.name, self._first, _describe(rows))

    def _details(self, unfinished: list[_ListedRow]) -> dict[str, Any]:
        begun = [
            row.key for row in (*unfinished, *takewhile(lambda row: row.has_begun, self._rows))
        ]
        details = {**self.position.details, "length": len(unfinished), "changes": self._changes}
        details["begun"] = CODEC.dump(begun) if begun else ""
        if "index" in details:
            details["index"] = self._current[-1].number
        return details

    def finish(self) -> None:
        saved, done, cursor = self.position, self._done(), self._dump_key(self._current[-1].key)
        total = saved.total and max(saved.total, done)
        self._changes = {}
        details = self._details([])
        self.position = Saved(cursor, done=done, total=total, end=saved.end, details=details)

    def unfinished(self) -> Saved:
        item = self._dump_key(self._current[0].key)
        return replace(self.position, item=item, details=self._details(self._current))


class _RowsByCursor(_KeyedRows):
    """Rows in the order of an increasing key, up to the key that was last when the loop began."""

    def _open(self, last_key: object) -> None:
        rows = self._items
        self._direction = self.position.details.get("direction", rows.direction)
        if rows.is_limited or not self._direction:
            self._refuse_kind()
        self.position = self._with_details(direction=self._direction)
        if not self.position.end:
            end = self._dump_key(rows.last_key(self._direction))
            self.position = replace(self.position, total=rows.count(), end=end)
        self._last, self._end = last_key, _load_key(self.position.end)
        self._is_last = self._end is None

    def _query(self, size: int) -> list[_ListedRow]:
        pairs = self._items.read_after(self._direction, self._last, self._end, size + 1)
        self._check_distinct([key for key, _ in pairs])  # The extra row may repeat the last one.
        rows = [_ListedRow(key, value) for key, value in pairs[:size]]
        self._last, self._is_last = rows[-1].key if rows else None, len(pairs) <= size
        return rows


class _RowsByKeys(_KeyedRows):
    """Rows whose keys were listed when the loop began.

    A short list is a part of the position, and a long one has its own rows. The first run reads it
    from a temporary file, because it cannot be saved while the query or a transaction is open.
    """

    def _open(self, last_key: object) -> None:
        self._offsets: list[int] = []
        if "index" not in self.position.details:
            self._list_keys()
        self._index: int = self.position.details["index"]
        self._keys: list[Any] = []
        self._is_last = self._index >= (self.position.total or 0)

    @without_idle_loop()
    def _list_keys(self) -> None:
        self._file = SpooledTemporaryFile(_MAX_SPOOLED_BYTES)  # noqa: SIM115
        weakref.finalize(self, self._file.close)
        total, end, text = 0, "null", ""
        for keys in filter(None, self._items.keys(KEYS_PER_PAGE)):
            total, end, text = total + len(keys), self._dump_key(keys[-1]), CODEC.dump(list(keys))
            self._offsets.append(self._file.tell())
            self._file.write(f"{text}\n".encode())
        place = {"keys": text} if total <= FIRST_CHUNK else {"list": uuid4().hex}
        self.position = replace(self._with_details(index=0, **place), total=total, end=end)
        if "list" in place:
            self._call.hooks.after_commit(self._save_keys)

    def _save_keys(self) -> None:
        for numbers in chunked(range(len(self._offsets)), _PAGES_PER_SAVE):
            pages = {self._page_name(n): Saved(details={"keys": self._page(n)}) for n in numbers}
            self._call.hooks.save_keys(pages)

    def _page_name(self, number: int) -> str:
        return f"{KEYS_PREFIX}{self.position.details['list']} {number}"

    def _page(self, number: int) -> str:
        if self._offsets:
            self._file.seek(self._offsets[number])
            return self._file.readline().decode().rstrip()
        is_short = "keys" in self.position.details
        page = self.position if is_short else self._call.hooks.load_keys(self._page_name(number))
        if page is None:
            self._refuse("The list of its rows was not saved. Restart the job.")
        return str(page.details["keys"])

    def _query(self, size: int) -> list[_ListedRow]:
        if not self._keys:
            number, offset = divmod(self._index, KEYS_PER_PAGE)
            self._keys = CODEC.load(self._page(number))[offset:]
        keys, self._keys = self._keys[:size], self._keys[size:]
        pairs = self._items.read_keys(keys)
        self._check_distinct([key for key, _ in pairs])
        found, numbered = dict(pairs), enumerate(keys, self._index + 1)
        self._index += len(keys)
        self._is_last = self._index >= (self.position.total or 0)
        return [_ListedRow(key, found[key], number) for number, key in numbered if key in found]


class _WholeRows(Elements):
    """Rows that depend on each other, as with a window function. They resume like a list."""

    def __init__(self, call: LoopCall, rows: Rows) -> None:
        super().__init__(call, ())
        self._rows, self._key_of = rows, rows.key_of
        self.position = self._with_details(uses_meta=rows.uses_meta)

    def start(self) -> Awaiting[None]:
        self._items = self._rows.read_all()
        yield from super().start()

    def _check_saved(self) -> None:
        self._check_kind("iterable")
        saved = self.position
        if saved.done and "checksum" not in saved.details:  # 0.2.0 has only saved a key.
            keys = [self._key_of(row) for row in self._items[: saved.done] if self._key_of]
            if keys[-1:] != [_load_key(saved.value)]:
                self._refuse("The finished rows have changed. Restart the job.")

    def _identity(self, item: object) -> str:
        return identity(self._key_of(item) if self._key_of else item)

    def watch(self, item: Scope) -> None:
        self._first = _describe(self._current)

    def obstacle(self) -> str:
        rows = self._rows.read_all()[self.position.done : self._done()]
        return _row_obstacle(self._call.name, self._first, _describe(rows))
