"""Read the items of a function that takes a cursor, such as the pages of an API."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from vtrr_django.domain.steps.codec import CODEC, Unsupported
from vtrr_django.domain.steps.identity import contents, digest, identity
from vtrr_django.domain.steps.items import Awaiting, ItemReader
from vtrr_django.domain.steps.scopes import Scope
from vtrr_django.domain.steps.state import Saved, load_value
from vtrr_django.domain.values import describe_kind

MAX_STALLS: Final = 100
"""How often a cursor may repeat, if its pages are empty or it has advanced before."""
MAX_SCROLLS: Final = 100_000
"""How often a cursor that never changes may repeat, as when the server keeps the position."""
MAX_LENGTH: Final = 100_000
"""The maximum length of a saved page's JSON."""


class Pages(ItemReader):
    """Reads a loop's items from a function that maps a cursor to an item and the next cursor.

    A cursor may not give the same page twice, so an unfinished page that has steps is saved. If
    that is impossible, a checksum of its records is.
    """

    def start(self) -> Awaiting[None]:
        if self.position.total is not None:
            self._refuse_kind()
        self._check_kind("function")
        self._cursor, self._details = self.position.value, dict(self.position.details)
        begun = self._details.pop("begun", None)
        self._record: dict[str, Any] | None = begun if self.position.inner else None
        self._item: Scope | None = None
        yield from ()

    def has_more(self) -> Awaiting[bool]:
        yield from ()
        self._current = []
        return self._has_next()

    def _has_next(self) -> bool:
        return not self._done() or self._cursor != "null"

    def read(self) -> Awaiting[list[Any]]:
        length, begun = self._length(), self._record or {}
        if "pages" in begun:
            self._current = CODEC.load(begun["pages"])
            self._cursor, self._details = begun["cursor"], dict(begun["details"])
            return self._current[:]
        while len(self._current) < length and self._has_next():
            result = self._items(load_value(self._cursor))
            page, cursor = self._unpack((yield result) if inspect.isawaitable(result) else result)
            if self._is_repeat(page, cursor):
                self._cursor = "null"
            else:
                self._current.append(page)
                self._cursor = cursor
        if begun and begun["checksum"] != _checksum(self._current):
            self._refuse(
                "The function has returned another page than the one whose steps were saved. Call "
                "the API in a step inside that function, and restart the job."
            )
        return self._current[:]

    def watch(self, item: Scope) -> None:
        if item.names:
            return  # The function's own steps give a later run the same page.
        text = ""
        with suppress(Unsupported, RecursionError):
            text = CODEC.dump(self._current)
        self._item = item
        if 0 < len(text) <= MAX_LENGTH:
            self._record = {"pages": text, "cursor": self._cursor, "details": self._details.copy()}
        else:
            self._record = {"checksum": _checksum(self._current)}

    def _has_steps(self) -> bool:
        """Return whether the page has a finished step of its own.

        A page with only inner loops is fetched again, because those check their own items.
        """
        saved = self._item.saved.copy() if self._item else self.position.inner
        return any(one.finished and one.done is None for one in saved.values())

    def can_resume(self) -> bool:
        return not (self._record and "checksum" in self._record and self._has_steps())

    def unfinished(self) -> Saved:
        begun = self._record if self._has_steps() else None
        return self._with_details(length=len(self._current), begun=begun)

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
        """Return whether this page repeats the previous one. Fail if the cursors never end."""
        details, done = self._details, self._done()
        hint = "Return None as the cursor after the last item."
        if cursor != self._cursor or cursor == "null":
            if details.get("landmark") == digest(cursor):
                self._refuse(f"The function's cursors go in a circle. {hint}")
            if done.bit_count() <= 1:  # Brent's cycle detection: remember each 2**n-th cursor.
                details["landmark"] = digest(cursor)
            details.update(stalls=0, repeats=0, page=None)
            return False
        text, stalls = contents(page), details.get("stalls", 0) + 1
        is_same = text is not None and details.get("page") == digest(text)
        has_advanced, has_records = stalls < done, _has_records(page)
        # An empty page may be a poll, and an equal count of deleted rows is still progress.
        if is_same and (has_advanced if has_records is None else has_records):
            return True
        repeats = details.get("repeats", 0) + 1 if has_records is False else 0
        details.update(stalls=stalls, repeats=repeats, page=text and digest(text))
        if (stalls if has_advanced else repeats) > MAX_STALLS or stalls > MAX_SCROLLS:
            self._refuse(f"The function keeps returning the cursor that it was given. {hint}")
        return False

    def finish(self) -> None:
        self.position = Saved(self._cursor, done=self._done(), details=self._details.copy())
        self._item = self._record = None


def _checksum(pages: list[Any]) -> int:
    """Hash the list fields of API pages, ignoring other fields such as a request id."""
    return digest(identity([_lists_in(page) or page for page in pages]))


def _lists_in(page: object) -> list[Any]:
    fields = page if isinstance(page, Mapping) else getattr(page, "__dict__", {})
    return [one for one in fields.values() if isinstance(one, list)]


def _has_records(page: object) -> bool | None:
    """Return whether a page's text or lists have content, or None if it has neither."""
    if page is None or isinstance(page, (list, str, bytes)):
        return bool(page)
    return any(lists) if (lists := _lists_in(page)) else None
