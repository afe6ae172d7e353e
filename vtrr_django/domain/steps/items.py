"""Read the items of an iterable or of a function, starting at a saved position."""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import AsyncIterable, Awaitable, Generator, Iterable, Iterator, Sized
from dataclasses import dataclass, replace
from enum import EnumType
from itertools import islice
from typing import Any, Final, NoReturn, TypeVar

from vtrr_django.domain.steps.identity import contents, digest, identity
from vtrr_django.domain.steps.keeper import Keeper
from vtrr_django.domain.steps.scopes import JobScope
from vtrr_django.domain.steps.state import Saved, load_value, refuse
from vtrr_django.domain.values import describe_kind, pluralize

T = TypeVar("T")

Awaiting = Generator[Awaitable[Any], Any, T]
"""Code that ``iterate()`` and ``aiterate()`` share. It yields whatever must be awaited."""

MAX_STALLS: Final = 100
"""The pages that can have the same cursor, after the cursor has advanced."""
MAX_SCROLLS: Final = 100_000
"""The pages of a cursor that never changes, because a server keeps the position."""

_MIN_GROWTH: Final = 100
_END: Final = object()
_KEEP_ITEMS: Final = (
    "Pass a queryset or a set itself, or create the list with step(). Then restart the job."
)


@dataclass
class LoopCall:
    """The name and ``chunk`` of a call of ``iterate()``, its saved position, and its job."""

    name: str
    chunk: int | None
    saved: Saved
    job: JobScope
    keeper: Keeper


class Reader(ABC):
    """The items that a loop has not finished.

    Attributes:
        position: The position after the finished items, in which a chunk counts as its length.
    """

    def __init__(self, call: LoopCall, items: Any) -> None:
        self._call, self._items, self.position = call, items, replace(call.saved, is_legacy=False)
        self._current: list[Any] = []
        self._iterator: Any = None

    @abstractmethod
    def start(self) -> Awaiting[None]:
        """Go to the saved position, or raise ValidationError if the items have changed."""

    @abstractmethod
    def has_more(self) -> Awaiting[bool]:
        """Return whether there is another item or chunk. Call this once before each."""

    def read(self) -> Awaiting[list[Any]]:
        """Return that chunk, or a list with the one item."""
        yield from ()
        return self._current[:]

    @abstractmethod
    def finish(self) -> None:
        """Move :attr:`position` past what was read."""

    def unfinished(self) -> Saved:
        """Return the position, with the details by which a later run finds what was read."""
        return self._with_details(length=len(self._current))

    def can_resume(self) -> bool:
        """Return whether a later run could read the same again."""
        return True

    def pass_over(self) -> Awaiting[None]:
        """Leave the items as the loop did, which an earlier run has ended."""
        yield from ()

    def release(self) -> None:
        """Drop the items, so that Python closes a generator as it does after a plain loop."""
        self._items = self._iterator = None

    def _length(self) -> int:
        """Return how many items to read. A chunk that has saved steps keeps its length."""
        if not self.position.inner:
            return self._call.chunk or 1
        length: int = self.position.details.get("length", 1) or self._call.chunk or 1
        if length > 1 and self._call.chunk is None:
            self._refuse("The job stopped inside a chunk. Pass chunk again, or restart the job.")
        return length

    def _done(self) -> int:
        return (self.position.done or 0) + len(self._current)

    def _with_details(self, **details: object) -> Saved:
        return replace(self.position, details={**self.position.details, **details})

    def _check_kind(self, kind: str) -> None:
        """Refuse a position in another kind of items, which a deployment can cause."""
        if self.position.details.get("kind", kind) != kind:
            self._refuse_kind()
        self.position = self._with_details(kind=kind)

    def _refuse_kind(self) -> NoReturn:
        self._refuse(
            "Its position was saved for another kind of items. Use another name, or restart the "
            "job."
        )

    def _refuse(self, problem: str) -> NoReturn:
        refuse(self._call.name, problem)


def reader_of(call: LoopCall, items: Any) -> Reader:
    """Return the reader for anything but a queryset, or raise ValidationError."""
    if inspect.isgeneratorfunction(items) or inspect.isasyncgenfunction(items):
        refuse(call.name, "Call the generator function, and pass its result.")
    if callable(items) and not isinstance(items, EnumType):
        return _Pages(call, items)
    if isinstance(items, (set, frozenset)):
        return Elements(call, _sorted(call.name, items))
    if not (isinstance(items, (Iterable, AsyncIterable)) or hasattr(items, "__getitem__")):
        kind = describe_kind(items)
        refuse(call.name, f"The items must be an iterable or a function of a cursor, not {kind}.")
    return Elements(call, items)


def _sorted(name: str, items: set[Any] | frozenset[Any]) -> list[Any]:
    if set(map(type, items)) in ({int}, {str}):
        return sorted(items)
    if len(described := {identity(item): item for item in items}) < len(items):
        refuse(name, "Each run would have this set in another order. Pass sorted(items, key=...).")
    return [described[key] for key in sorted(described)]


class Elements(Reader):
    """An iterable. A later run reads the finished items again, and compares their checksum."""

    def start(self) -> Awaiting[None]:
        saved = self.position
        self._checksum = 0
        self._is_sized = isinstance(self._items, Sized)
        self._check_saved()
        total = len(self._items) if self._is_sized else None
        self._first_total = saved.details.get("first_total", total)
        if total is not None and saved.total is not None:
            self._check_total(total, saved.total)
        is_complete = yield from self._skip(saved.done or 0)
        if not is_complete or saved.details.get("checksum", self._checksum) != self._checksum:
            self._refuse(
                f"The items no longer begin with the {pluralize(saved.done or 0, 'item')} that "
                f"the job has finished, so resuming would skip or repeat some. {_KEEP_ITEMS}"
            )
        self.position = replace(self.position, total=total)

    def _check_saved(self) -> None:
        if self.position.value != "null" or self.position.end:
            self._refuse_kind()
        self._check_kind("iterable")

    def _check_total(self, total: int, before: int) -> None:
        if total < before:
            self._refuse(
                f"The sequence had {before:,} items and now has {total:,}, so resuming could skip "
                f"some. {_KEEP_ITEMS}"
            )
        if total > before and self._done() > 2 * (self._first_total or before) + _MIN_GROWTH:
            self._refuse(f"The sequence keeps growing, so the job would never end. {_KEEP_ITEMS}")

    def _skip(self, count: int) -> Awaiting[bool]:
        """Begin to read, and return whether there were this many items."""
        items = self._items
        self._is_async = isinstance(items, AsyncIterable) and not isinstance(items, Iterable)
        self._iterator = aiter(items) if self._is_async else iter(items)
        if isinstance(items, range):
            self._iterator = iter(items[count:])
            self._checksum = digest(f"{items.start} {items.step}")
            return len(items) >= count
        for _ in range(count):
            if not (yield from self._take(1)):
                return False
        return True

    def _take(self, count: int) -> Awaiting[list[Any]]:
        found: list[Any] = []
        while len(found) < count:
            items = self._iterator
            item = (yield _next_of(items)) if self._is_async else next(items, _END)
            if item is _END:
                break
            found.append(item)
            if not isinstance(self._items, range):  # A sum ignores the order of finished items.
                self._checksum = (self._checksum + digest(self._identity(item))) % 2**64
        return found

    def _identity(self, item: object) -> str:
        return identity(item)

    def has_more(self) -> Awaiting[bool]:
        self._current = yield from self._take(self._length())
        saved = self.position
        if saved.inner and saved.details.get("next_checksum", self._checksum) != self._checksum:
            self._refuse(f"The next item is not the one whose steps were saved. {_KEEP_ITEMS}")
        return bool(self._current)

    def finish(self) -> None:
        details = {"kind": "iterable", "checksum": self._checksum, "first_total": self._first_total}
        total = len(self._items) if self._is_sized else None
        self.position = Saved(done=self._done(), total=total, details=details)

    def unfinished(self) -> Saved:
        return self._with_details(length=len(self._current), next_checksum=self._checksum)

    def pass_over(self) -> Awaiting[None]:
        """The job may read on where the loop has left a file, as it does after ``islice()``."""
        saved, items = self.position, self._items
        if isinstance(items, Iterator):
            length = saved.details.get("length", type(items).__module__ == "itertools")
            for _ in islice(items, self._done() + length if length else 0):
                pass
        yield from ()


async def _next_of(items: Any) -> object:
    return await anext(items, _END)


class _Pages(Reader):
    """A function that takes a cursor, and returns an item and the next cursor."""

    def start(self) -> Awaiting[None]:
        if self.position.total is not None:
            self._refuse_kind()
        self._check_kind("function")
        self._cursor, self._details = self.position.value, dict(self.position.details)
        yield from ()

    def has_more(self) -> Awaiting[bool]:
        yield from ()
        self._current = []
        return self._has_next()

    def _has_next(self) -> bool:
        return not self._done() or self._cursor != "null"

    def read(self) -> Awaiting[list[Any]]:
        length = self._length()
        while len(self._current) < length and self._has_next():
            result = self._items(load_value(self._cursor))
            page, cursor = self._unpack((yield result) if inspect.isawaitable(result) else result)
            if self._is_repeat(page, cursor):
                self._cursor = "null"
            else:
                self._current.append(page)
                self._cursor = cursor
        return self._current[:]

    def _unpack(self, result: object) -> tuple[object, str]:
        if not (isinstance(result, tuple) and len(result) == 2):
            self._refuse(
                "The function must return a tuple of an item and the next cursor, which is None "
                f"after the last item. It returned {describe_kind(result)}."
            )
        page, cursor = result
        cursor = None if cursor == "" else cursor  # Many APIs end with an empty token.
        return page, self._call.job.dump_value(self._call.name, cursor, replaces=self._cursor)

    def _is_repeat(self, page: object, cursor: str) -> bool:
        """Return whether the last page has come again. Refuse cursors that would never end."""
        details, done = self._details, self._done()
        hint = "Return None as the cursor after the last item."
        if cursor != self._cursor or cursor == "null":
            if details.get("landmark") == digest(cursor):
                self._refuse(f"The function's cursors go in a circle. {hint}")
            if done.bit_count() <= 1:  # A circle of any length eventually contains one of these.
                details["landmark"] = digest(cursor)
            details.update(stalls=0, page=None)
            return False
        text = contents(page)
        if text is not None and details.get("page") == digest(text):
            if page is None or isinstance(page, (int, float)):  # It may count work that goes on.
                self._refuse(f"The function keeps returning the same item and cursor. {hint}")
            return True
        details.update(stalls=details.get("stalls", 0) + 1, page=text and digest(text))
        if details["stalls"] > (MAX_SCROLLS if details["stalls"] == done else MAX_STALLS):
            self._refuse(f"The function keeps returning the cursor that it was given. {hint}")
        return False

    def finish(self) -> None:
        self.position = Saved(self._cursor, done=self._done(), details=self._details.copy())
