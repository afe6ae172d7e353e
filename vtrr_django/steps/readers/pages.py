"""Read the items of a function that takes a cursor, such as the pages of an API."""

from __future__ import annotations

import inspect
from dataclasses import replace
from typing import Any, Final

from vtrr_django.domain.values import describe_kind
from vtrr_django.steps.codec import CODEC, dump_or_empty
from vtrr_django.steps.errors import ends_the_run
from vtrr_django.steps.identity import digest, identity
from vtrr_django.steps.readers.base import Awaiting, ItemReader
from vtrr_django.steps.readers.elements import Elements
from vtrr_django.steps.readers.page_cursors import CursorHistory
from vtrr_django.steps.readers.page_records import is_error, top_lists
from vtrr_django.steps.readers.page_refresh import (
    finished_steps,
    has_credentials,
    has_generated_ids,
    main_records,
    obstacle,
    renewed,
    renewed_pages,
    unseen_ids,
)
from vtrr_django.steps.records import Saved, load_value
from vtrr_django.steps.scopes import Scope

MAX_LENGTH: Final = 100_000
"""The maximum length of a saved page's JSON."""

_USE_A_STEP: Final = "Call the API in a step inside that function"
_KEEPS_VALUES: Final = (
    "retries with the values that loop {!r} had when a step finished, apart from credentials. To "
    "get current ones, fetch the record again in the step that needs it, or restart the job."
)


class Pages(ItemReader):
    """Reads a loop's items from a function that maps a cursor to an item and the next cursor.

    A cursor may not give the same page twice, so an unfinished page that has steps is saved. If
    that is impossible, a checksum of its records is. A retry renews the saved page's credentials,
    such as signed URLs. ``docs/contributors/storage.md`` lists what is saved.
    """

    def start(self) -> Awaiting[None]:
        if self.position.total is not None:
            self._refuse_kind()
        self._check_kind("function")
        self._cursor, self._details = self.position.value, dict(self.position.details)
        begun = self._details.pop("begun", None)
        self._is_retry = not self._details.pop("same_attempt", False)
        self._record: dict[str, Any] = dict(begun) if begun and self.position.inner else {}
        self._item: Scope | None = None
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
            if self._is_retry:
                yield from self._refresh(is_stuck="was_retried" in begun)
                begun["was_retried"] = True
            return self._current[:]
        while len(self._current) < length and self._has_next():
            yield from self._read_next()
        if begun and begun["checksum"] != _checksum(self._current):
            self._refuse(
                "The function has returned another page than the one whose steps were saved. "
                f"{_USE_A_STEP}, and restart the job."
            )
        if begun:
            self._call.hooks.warn(
                f"resumes a page of loop {self._call.name!r} that could not be saved, so it may "
                f"have other values than its finished steps saw. {_USE_A_STEP}."
            )
        return self._current[:]

    def _read_next(self) -> Awaiting[None]:
        if ahead := self._details.get("ahead"):
            self._current.append(CODEC.load(ahead[0]))
            self._details["ahead"] = ahead[1:]
            return
        page, cursor = yield from self._fetch(self._cursor)
        if cursor == self._cursor == "null" and is_error(page):
            self._call.hooks.warn(
                f"ends loop {self._call.name!r} after a first page that reports an error, because "
                "its cursor is None. To try again, raise Snooze."
            )
        history = CursorHistory(self._call.name, self._details, self._done())
        if cursor != self._cursor or cursor == "null":
            history.advance(page, cursor)
        elif history.is_end(page):
            self._cursor = "null"
            return
        self._current.append(page)
        self._cursor = cursor

    def _fetch(self, given: str) -> Awaiting[tuple[object, str]]:
        result = self._items(load_value(given))
        if inspect.isawaitable(result):
            result = yield result
        if not (isinstance(result, tuple) and len(result) == 2):
            self._refuse(
                "The function must return a tuple of an item and the next cursor, which is None "
                f"after the last item. It returned {describe_kind(result)}."
            )
        page, cursor = result
        cursor = None if cursor == "" else cursor  # Many APIs end with an empty token.
        return page, self._call.job.dump_value(self._call.name, cursor, replaces=given)

    def _warn_of_saved_page(self, cause: str) -> None:
        name = self._call.name
        self._call.hooks.warn(f"retries with the saved page of loop {name!r}, because {cause}.")

    def _refresh(self, *, is_stuck: bool) -> Awaiting[None]:
        """Renew the saved page's credentials. A call may cost money, or remove a page.

        Once a retry has failed too, also renew plain URLs, and the records that no step has seen.
        """
        saved = self._current
        unseen = unseen_ids(saved, self.position.inner) if is_stuck else set()
        if is_stuck and not unseen:
            self._call.hooks.warn(_KEEPS_VALUES.format(self._call.name))
        is_scroll = self._details.get("stalls", 0) >= max(2, self._done() - 1)
        is_needed = unseen or has_credentials(saved, any_url=is_stuck)
        if is_scroll or "ahead" in self._details or not is_needed:
            return
        if cause := obstacle(saved, self.position.inner):
            self._warn_of_saved_page(cause)
            return
        fresh, cursor = yield from self._fetch_again()
        before, after = main_records(saved, saved), main_records(fresh, saved)
        if before.keys() & after.keys():
            self._current = renewed_pages(saved, fresh, any_url=is_stuck)
            for key in unseen & after.keys():
                if type(before[key]) is type(after[key]) is dict:
                    before[key].clear()
                    before[key].update(after[key])
            if list(before) == list(after):  # The saved cursor may have expired too.
                self._cursor = cursor
        elif has_generated_ids(before, after):
            self._warn_of_saved_page("its records have new ids. Use the same ones in each call")
        elif after:
            yield from self._keep_if_consumed(fresh, cursor)

    def _fetch_again(self) -> Awaiting[tuple[list[Any], str]]:
        """Fetch the current item again, as far as possible. Its cursor may have expired."""
        pages: list[Any] = []
        cursor = self.position.value
        try:
            while len(pages) < len(self._current) and not (pages and cursor == "null"):
                page, cursor = yield from self._fetch(cursor)
                pages.append(page)
        except Exception as error:
            if ends_the_run(error):
                raise
            self._warn_of_saved_page(f"fetching it again raised {type(error).__name__}")
        return pages, cursor

    def _keep_if_consumed(self, pages: list[Any], cursor: str) -> Awaiting[None]:
        """Make other records the next items, if the function returns each record only once."""
        again, last_cursor = yield from self._fetch_again()
        ids = main_records(again, self._current).keys()
        if ids.isdisjoint(main_records(pages, self._current)):
            ahead = [dump_or_empty(page) for page in (pages + again if ids else pages)]
            if not all(ahead):
                problem = "The function returns other records in each call."
                self._refuse(f"{problem} {_USE_A_STEP}, and restart the job.")
            self._warn_of_saved_page("each call returns other ids, which become the next pages")
            self._details["ahead"], self._cursor = ahead, last_cursor if ids else cursor

    def watch(self, item: Scope) -> None:
        if item.names:
            return  # The function's own steps give a later run the same page.
        item.pages = self._current
        self._item, text, was_saved = item, dump_or_empty(self._current), "pages" in self._record
        if text and (was_saved or len(text) <= MAX_LENGTH):
            self._record.pop("checksum", None)
            self._record.update(pages=text, cursor=self._cursor, details=self._details.copy())
        else:
            self._record = {"checksum": _checksum(self._current)}
        if was_saved and self._is_retry:
            item.report_change()

    def _has_steps(self) -> bool:
        """Return whether the page has a finished step of its own.

        A page with only inner loops is fetched again, because those check their own items.
        """
        saved = self._item.saved.copy() if self._item else self.position.inner
        return any(one.finished and one.done is None for one in saved.values())

    def can_resume(self) -> bool:
        return not ("checksum" in self._record and self._has_steps())

    def unfinished(self) -> Saved:
        begun = self._record.copy() if self._record and self._has_steps() else None
        return self._with_details(length=len(self._current), begun=begun, same_attempt=True)

    def finish(self) -> None:
        self.position = Saved(self._cursor, done=self._done(), details=self._details.copy())
        self._item, self._record = None, {}


class PageRecords(Elements):
    """Reads a list inside a page, which a later run fetches again unless it has its own steps.

    A record with a finished step is therefore saved, and keeps all values but its credentials.
    A snooze drops it, because the task may be waiting for it to change.
    """

    _text = ""
    _item: Scope

    def read(self) -> Awaiting[list[Any]]:
        yield from ()
        saved = self.position
        self._text = saved.details.get("records", "") if saved.inner else ""
        if self._text and self._text != dump_or_empty(self._current):
            if not saved.details.get("same_attempt"):
                self._call.hooks.warn(_KEEPS_VALUES.format(self._call.name))
            return list(renewed(CODEC.load(self._text), self._current, any_url=True))
        return self._current[:]

    def watch(self, item: Scope) -> None:
        self._item, self._text = item, self._text or dump_or_empty(self._current)

    def unfinished(self) -> Saved:
        saved = super().unfinished()
        if 0 < len(self._text) <= MAX_LENGTH and any(finished_steps(self._item.saved.copy())):
            return replace(
                saved, details={**saved.details, "records": self._text, "same_attempt": True}
            )
        return saved


def _checksum(pages: list[Any]) -> int:
    """Hash the list fields of API pages, ignoring other fields such as a request id."""
    return digest(identity([top_lists(page) or page for page in pages]))
