"""Read the items of a function that takes a cursor, such as the pages of an API."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from vtrr_django.domain.values import describe_kind
from vtrr_django.steps.codec import CODEC, dump_or_empty
from vtrr_django.steps.identity import contents, digest
from vtrr_django.steps.readers.base import Awaiting, ItemReader
from vtrr_django.steps.records import Saved, load_value
from vtrr_django.steps.scopes import Scope

MAX_LENGTH: Final = 100_000
"""The maximum length of a saved page's JSON."""

MAX_STALLS: Final = 100
"""How often a cursor may repeat with other pages, if it has advanced before."""

MAX_SCROLLS: Final = 100_000
"""How often a cursor that never changes may repeat, as when the server keeps the position."""

_END: Final = "Return None as the cursor after the last page. To ask again later, raise Snooze."
_UNSAVED: Final = (
    "The page of loop {!r} cannot be saved, so a later run may get other values. Return only dicts "
    f"and lists, with up to {MAX_LENGTH:,} characters."
)


class Pages(ItemReader):
    """Reads a loop's items from a function that maps a cursor to an item and the next cursor.

    A cursor may not give the same page twice, so an unfinished page is saved with its steps. If
    that is impossible, its checksum is. Until a step has finished, a retry fetches it again.
    """

    def start(self) -> Awaiting[None]:
        if self.position.total is not None:
            self._refuse_kind()
        self._check_kind("function")
        self._cursor, self._details = self.position.value, dict(self.position.details)
        begun, inner = self._details.pop("begun", None), self.position.inner
        self._is_final = not self._details.pop("until_retry", False) and bool(begun and inner)
        self._record: dict[str, Any] = begun if begun and inner else {}
        self._item: Scope | None = None
        if not begun:  # A page that is fetched again may no longer be empty.
            inner = {name: one for name, one in inner.items() if one.total != 0}
            self.position = replace(self.position, inner=inner)
        yield from ()

    def has_more(self) -> Awaiting[bool]:
        yield from ()
        self._current = []
        return self._has_next()

    def _has_next(self) -> bool:
        return not self._done() or self._cursor != "null" or bool(self._details.get("ahead"))

    def read(self) -> Awaiting[list[Any]]:
        length, begun = self._length(), self._record
        if "pages" in begun:
            self._current = CODEC.load(begun["pages"])
            self._cursor, self._details = begun["cursor"], dict(begun["details"])
            return self._current[:]
        while len(self._current) < length and self._has_next():
            if ahead := self._details.get("ahead"):  # An earlier release has fetched these early.
                page, self._details["ahead"] = CODEC.load(ahead[0]), ahead[1:]
            else:
                page = yield from self._fetch()
            self._current.append(page)
        if begun and self._is_final and (begun["checksum"] or None) != _checksum(self._current):
            self._refuse(f"{_UNSAVED.format(self._call.name)} Then restart the job.")
        return self._current[:]

    def _fetch(self) -> Awaiting[object]:
        result = self._items(load_value(given := self._cursor))
        if inspect.isawaitable(result):
            result = yield result
        if not (isinstance(result, tuple) and len(result) == 2):
            self._refuse(
                "The function must return a tuple of an item and the next cursor, which is None "
                f"after the last item. It returned {describe_kind(result)}."
            )
        page, cursor = result
        cursor = None if cursor == "" else cursor  # Many APIs end with an empty token.
        self._cursor = self._call.job.dump_value(self._call.name, cursor, replaces=given)
        if cursor is not None:
            self._check_advance(_checksum(page), is_same=self._cursor == given)
        return page

    def _check_advance(self, checksum: int, *, is_same: bool) -> None:
        """Fail if the pages would never end. ``is_same`` is whether the cursor has repeated."""
        details, done = self._details, self._done()
        stalls = details.get("stalls", 0) + 1 if is_same else 0
        if is_same and checksum and checksum == details.get("page"):
            self._refuse(f"The function has returned the same page and cursor twice. {_END}")
        if stalls > (MAX_STALLS if stalls < done else MAX_SCROLLS):
            self._refuse(f"The function keeps returning the cursor that it was given. {_END}")
        if not is_same and details.get("landmark") == digest(self._cursor):
            self._refuse(f"The function's cursors go in a circle. {_END}")
        if not is_same and done.bit_count() <= 1:  # Brent's cycle detection
            details["landmark"] = digest(self._cursor)
        details.update(stalls=stalls, page=checksum)

    def watch(self, item: Scope) -> None:
        if item.names:
            return  # The function's own steps give a later run the same page.
        if "pages" not in self._record:
            text = dump_or_empty(self._current)
            saved = {"pages": text, "cursor": self._cursor, "details": self._details.copy()}
            is_saved = 0 < len(text) <= MAX_LENGTH
            self._record = saved if is_saved else {"checksum": _checksum(self._current)}
        self._item = item

    def obstacle(self) -> str:
        return _UNSAVED.format(self._call.name) if "checksum" in self._record else ""

    def unfinished(self) -> Saved:
        inner = self._item.saved.copy() if self._item else self.position.inner
        self._is_final = self._is_final or _has_finished(inner)
        begun, length = self._record if inner else None, len(self._current)
        return self._with_details(length=length, begun=begun, until_retry=not self._is_final)

    def finish(self) -> None:
        self.position = Saved(self._cursor, done=self._done(), details=self._details.copy())
        self._item, self._record, self._is_final = None, {}, False


def _has_finished(steps: Mapping[str, Saved]) -> bool:
    return any(one.finished or _has_finished(one.inner) for one in steps.values())


def _checksum(value: object) -> int:
    """Hash a whole value, or return 0 if a part of it cannot be described."""
    return 0 if (text := contents(value)) is None else digest(text)
