"""Decide what it means when a loop's function returns the cursor that it was given.

An API may repeat its last page for ever, which must end the loop. A function may also ask to be
called again, as after a rate limit, which must not. The pages that did advance the cursor show
what this API's records look like.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from vtrr_django.steps.identity import contents, digest, identity
from vtrr_django.steps.readers.page_records import fields_of, id_of, is_error, lists_in, top_lists
from vtrr_django.steps.records import refuse

MAX_STALLS: Final = 100
"""How often a cursor may repeat, if its pages are empty or it has advanced before."""
MAX_SCROLLS: Final = 100_000
"""How often a cursor that never changes may repeat, as when the server keeps the position."""

_MAX_LISTS: Final = 20
_HAS_ID: Final = "id"
_HINT: Final = (
    "Return None as the cursor after the last item. To try a cursor again later, raise Snooze."
)


@dataclass
class CursorHistory:
    """Checks one reply of the loop ``name``, after ``done`` others. It updates ``details``."""

    name: str
    details: dict[str, Any]
    done: int

    def advance(self, page: object, cursor: str) -> None:
        """Record a reply with a new cursor. Fail if the cursors go in a circle."""
        details = self.details
        if details.get("landmark") == digest(cursor):
            refuse(self.name, f"The function's cursors go in a circle. {_HINT}")
        if self.done.bit_count() <= 1:  # Brent's cycle detection: remember each 2**n-th cursor.
            details["landmark"] = digest(cursor)
        details.update(stalls=0, repeats=0, page=None)
        if lists := _describe_lists(page):
            details["shape"] = {"lists": lists, "heads": _heads(page), "is_error": is_error(page)}
        elif "lists" not in details.get("shape", ()):
            details["shape"] = {"kind": _kind_of(page), "page": _hash(page)}

    def is_end(self, page: object) -> bool:
        """Record a reply with the same cursor, and return whether it repeats the last page."""
        details, hashed = self.details, _hash(page)
        stalls = details.get("stalls", 0) + 1
        has_advanced, has_content = stalls < self.done, _has_content(page)
        # An empty page may be a poll, and an equal count of deleted rows is still progress.
        may_be_last = has_advanced if has_content is None else has_content
        is_data = self._is_data(page) if may_be_last else None
        if may_be_last and hashed is not None and hashed == details.get("page"):
            if is_data:
                return True
            if is_data is None:
                refuse(
                    self.name,
                    "The function has returned the same item and cursor twice, which could be "
                    f"the last page or a request to try again. {_HINT}",
                )
        is_empty = has_content is False or is_data is False
        repeats = details.get("repeats", 0) + 1 if is_empty else 0
        details.update(stalls=stalls, repeats=repeats)
        if is_data or not is_error(page):  # The last page may be repeated after an error.
            details["page"] = hashed
        if (stalls if has_advanced else repeats) > MAX_STALLS or stalls > MAX_SCROLLS:
            problem = "The function keeps returning the cursor that it was given."
            refuse(self.name, f"{problem} {_HINT}")
        return False

    def _is_data(self, page: object) -> bool | None:
        """Return whether a reply is a page like the earlier ones, or None if that is unclear."""
        shape, lists = self.details.get("shape", {}), _describe_lists(page)
        known = shape.get("lists", {})
        # A list that every reply has, such as a report's columns, proves nothing.
        new = [
            path for path, head in _heads(page).items() if head != shape.get("heads", {}).get(path)
        ]
        has_same_records = any(known.get(path) == lists[path] == _HAS_ID for path in new)
        if is_error(page) and not shape.get("is_error"):
            return None if has_same_records or (known and lists.items() > known.items()) else False
        if known:
            if lists == known or has_same_records:
                return True
            return False if lists.keys().isdisjoint(known) else None
        if lists:
            return True if isinstance(page, list) or _HAS_ID in lists.values() else None
        if shape.get("kind", _kind_of(page)) != _kind_of(page):
            return False
        return True if shape and shape["page"] == _hash(page) else None


def _hash(page: object) -> int | None:
    text = contents(page)
    return None if text is None else digest(text)


def _kind_of(value: object) -> str:
    return _HAS_ID if id_of(value) else type(value).__name__


def _describe_lists(page: object) -> dict[str, str]:
    """Return what each of a page's lists holds, by a hash of its path."""
    described = {}
    for path, values in islice(lists_in(page), _MAX_LISTS):
        kind, names = _kind_of(values[0]), sorted(map(str, fields_of(values[0])))
        described[str(digest(path))] = kind if kind == _HAS_ID else str(digest(f"{kind} {names}"))
    return described


def _heads(page: object) -> dict[str, int]:
    """Return a hash of the first element of each of those lists."""
    lists = islice(lists_in(page), _MAX_LISTS)
    return {str(digest(path)): digest(identity(values[0])) for path, values in lists}


def _has_content(page: object) -> bool | None:
    """Return whether a page's text or lists have content, or None if it has neither."""
    if page is None or isinstance(page, (list, str, bytes)):
        return bool(page)
    return any(lists) if (lists := top_lists(page)) else None
