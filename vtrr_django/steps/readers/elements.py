"""Read the items of an iterable, and notice if the finished ones have changed."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable, Sized
from dataclasses import replace
from typing import Any, Final

from vtrr_django.domain.values import pluralize
from vtrr_django.steps.codec import CODEC
from vtrr_django.steps.identity import digest, identity
from vtrr_django.steps.readers.base import Awaiting, ItemReader
from vtrr_django.steps.records import Saved, refuse

_MIN_GROWTH: Final = 100
_END: Final = object()
_KEEP_ITEMS: Final = (
    "Create the list with step(), or pass a set or a queryset of rows directly to iterate(). Then "
    "restart the job."
)


def sorted_set(name: str, items: set[Any] | frozenset[Any]) -> list[Any]:
    """Return a set's items in an order that is the same in every process."""
    if set(map(type, items)) in ({int}, {str}):
        return sorted(items)
    if len(described := {identity(item): item for item in items}) < len(items):
        refuse(name, "Each run would have this set in another order. Pass sorted(items, key=...).")
    return [described[key] for key in sorted(described)]


class Elements(ItemReader):
    """Reads an iterable. A later run rereads the finished items, and compares their checksum."""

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
        """Skip the first ``count`` items, and return whether there were that many."""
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
        if saved.inner and "records" in saved.details:  # An earlier release has saved the item.
            self._current = CODEC.load(saved.details["records"])
        return bool(self._current)

    def finish(self) -> None:
        details = {"kind": "iterable", "checksum": self._checksum, "first_total": self._first_total}
        details |= {name: one for name, one in self.position.details.items() if name == "uses_meta"}
        total = len(self._items) if self._is_sized else None
        self.position = Saved(done=self._done(), total=total, details=details)

    def unfinished(self) -> Saved:
        return self._with_details(length=len(self._current), next_checksum=self._checksum)


async def _next_of(items: Any) -> object:
    return await anext(items, _END)
