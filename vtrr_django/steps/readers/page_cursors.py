"""Decide what it means when a loop's function returns the cursor that it was given.

An API may repeat its last page for ever, which must end the loop. A function may also ask to be
called again, as when it polls, which must not. Only a repeated list of records ends the loop.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import islice
from typing import Any, Final

from vtrr_django.steps.identity import contents, digest, identity
from vtrr_django.steps.readers.page_records import is_error, lists_in, top_lists
from vtrr_django.steps.records import refuse

MAX_STALLS: Final = 100
"""How often a cursor may repeat, if its pages are empty or it has advanced before."""
MAX_SCROLLS: Final = 100_000
"""How often a cursor that never changes may repeat, as when the server keeps the position."""

_MAX_LISTS: Final = 20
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
        if heads := _heads(page):
            details["earlier"] = {"heads": heads, "is_error": is_error(page)}

    def is_end(self, page: object) -> bool:
        """Record a reply with the same cursor, and return whether it repeats the last page."""
        details, text = self.details, contents(page)
        stalls = details.get("stalls", 0) + 1
        has_advanced, has_content = stalls < self.done, _has_content(page)
        # Behind a cursor that has never changed, a nested list may be a part of a status.
        may_be_last = has_advanced if has_content is None else has_content
        has_records = may_be_last and self._has_records(page)
        if text is not None and digest(text) == details.get("page"):
            if has_records:
                return True
            if isinstance(page, (str, bytes)) and len(page.splitlines()) > 1:
                refuse(self.name, f"The function has returned one text and cursor twice. {_HINT}")
        is_empty = has_content is False or (is_error(page) and not has_records)
        repeats = details.get("repeats", 0) + 1 if is_empty else 0
        details.update(stalls=stalls, repeats=repeats)
        if has_records or not is_error(page):  # The last page may be repeated after an error.
            details["page"] = text and digest(text)
        if (stalls if has_advanced else repeats) > MAX_STALLS or stalls > MAX_SCROLLS:
            problem = "The function keeps returning the cursor that it was given."
            refuse(self.name, f"{problem} {_HINT}")
        return False

    def _has_records(self, page: object) -> bool:
        """Return whether a reply has a list where the earlier pages had their records."""
        earlier = self.details.get("earlier") or self.details.get("shape", {})  # As in 0.4.0
        heads, known = _heads(page), earlier.get("heads", {})
        if not heads or (is_error(page) and not earlier.get("is_error")):
            return False
        # A list that every reply has, such as a report's columns, is not enough.
        has_changed = any(heads[path] != known[path] for path in heads.keys() & known.keys())
        return has_changed or heads.keys() >= known.keys()


def _heads(page: object) -> dict[str, int]:
    """Return a hash of the first element of each of a page's lists, by a hash of its path."""
    lists = islice(lists_in(page), _MAX_LISTS)
    return {str(digest(path)): digest(identity(values[0])) for path, values in lists}


def _has_content(page: object) -> bool | None:
    """Return whether a page's text or lists have content, or None if it has neither."""
    if page is None or isinstance(page, (list, str, bytes)):
        return bool(page)
    return any(lists) if (lists := top_lists(page)) else None
