"""Read the items of a function that takes a cursor, such as the pages of an API."""

from __future__ import annotations

import inspect
from contextlib import suppress
from typing import Any, Final

from vtrr_django.domain.values import describe_kind
from vtrr_django.exceptions import Discard, JobStopped, Snooze, VTRRError
from vtrr_django.steps.codec import CODEC, Unsupported
from vtrr_django.steps.identity import digest, identity
from vtrr_django.steps.readers import page_refresh
from vtrr_django.steps.readers.base import Awaiting, ItemReader
from vtrr_django.steps.readers.page_cursors import CursorHistory
from vtrr_django.steps.readers.page_records import is_error, top_lists
from vtrr_django.steps.records import INTERNAL, Saved, load_value
from vtrr_django.steps.scopes import Scope

MAX_LENGTH: Final = 100_000
"""The maximum length of a saved page's JSON."""

_USE_A_STEP: Final = "Call the API in a step inside that function"


class Pages(ItemReader):
    """Reads a loop's items from a function that maps a cursor to an item and the next cursor.

    A cursor may not give the same page twice, so an unfinished page that has steps is saved. If
    that is impossible, a checksum of its records is. A retry updates the saved page's records,
    because values such as signed URLs expire. ``docs/reference/storage.md`` lists what is saved.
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
                if self._needs_refresh():
                    yield from self._refresh()
                begun["was_retried"] = True
            return self._current[:]
        while len(self._current) < length and self._has_next():
            yield from self._read_next()
        if begun and begun["checksum"] != _checksum(self._current):
            self._refuse(
                "The function has returned another page than the one whose steps were saved. "
                f"{_USE_A_STEP}, and restart the job."
            )
        return self._current[:]

    def _read_next(self) -> Awaiting[None]:
        if ahead := self._details.get("ahead"):
            self._current.append(CODEC.load(ahead[0]))
            self._details["ahead"] = ahead[1:]
            return
        page, cursor = yield from self._fetch(self._cursor)
        if cursor == self._cursor == "null" and is_error(page):
            self._call.keeper.warn(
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

    def _needs_refresh(self) -> bool:
        """Return whether to fetch the saved page again. A call may cost money, or remove a page."""
        begun = self._record
        is_scroll = self._details.get("stalls", 0) >= max(2, self._done() - 1)
        if is_scroll or "ahead" in self._details or begun.get("is_final"):
            return False
        may_expire = page_refresh.may_expire(begun["pages"])
        if (obstacle := page_refresh.obstacle(self._current, self.position.inner)) and may_expire:
            self._warn_of_saved_page(obstacle)
        return not obstacle and (may_expire or "was_retried" in begun)

    def _warn_of_saved_page(self, cause: str) -> None:
        name = self._call.name
        self._call.keeper.warn(f"retries with the saved page of loop {name!r}, because {cause}.")

    def _refresh(self) -> Awaiting[None]:
        begun, saved = self._record, self._current
        fresh, cursor = yield from self._fetch_again()
        ids = page_refresh.main_ids(fresh, saved)
        if page_refresh.is_same(saved, fresh):
            self._current, self._cursor = fresh, cursor
        elif ids and ids.isdisjoint(page_refresh.main_ids(saved, saved)):
            yield from self._keep_if_consumed(fresh, cursor)
        else:
            page_refresh.update_records(saved, fresh)
        if _dump(self._current) != begun["pages"]:
            begun["before"] = {"pages": begun["pages"], "step": begun.get("step")}

    def _fetch_again(self) -> Awaiting[tuple[list[Any], str]]:
        """Fetch the current item again, as far as possible. Its cursor may have expired."""
        pages: list[Any] = []
        cursor = self.position.value
        try:
            while len(pages) < len(self._current) and not (pages and cursor == "null"):
                page, cursor = yield from self._fetch(cursor)
                pages.append(page)
        except Exception as error:
            if _ends_the_run(error):
                raise
            self._warn_of_saved_page(f"fetching it again raised {type(error).__name__}")
        return pages, cursor

    def _keep_if_consumed(self, pages: list[Any], cursor: str) -> Awaiting[None]:
        """Make other records the next items, if the function returns each record only once."""
        again, last_cursor = yield from self._fetch_again()
        ids = page_refresh.main_ids(again, self._current)
        if ids.isdisjoint(page_refresh.main_ids(pages, self._current)):
            ahead = [_dump(page) for page in (pages + again if ids else pages)]
            if not all(ahead):
                problem = "The function returns other records in each call."
                self._refuse(f"{problem} {_USE_A_STEP}, and restart the job.")
            self._details["ahead"], self._cursor = ahead, last_cursor if ids else cursor

    def watch(self, item: Scope) -> None:
        if item.names:
            return  # The function's own steps give a later run the same page.
        self._item, text, was_saved = item, _dump(self._current), "pages" in self._record
        if text and (was_saved or len(text) <= MAX_LENGTH):
            self._record.pop("checksum", None)
            self._record.update(pages=text, cursor=self._cursor, details=self._details.copy())
        else:
            self._record = {"checksum": _checksum(self._current)}
        if was_saved and self._is_retry:
            item.report_change()

    def check_finished(self, item: Scope) -> None:
        """Fail if new values have made the job skip the step at which it had failed."""
        before = self._record.get("before", {})
        if (step := before.get("step")) is None or step in item.names or step in item.failures:
            return
        del self._record["before"]
        self._record.update(pages=before["pages"], is_final=True)
        item.report_change()
        self._refuse(
            f"The retry has fetched new values for its page, and then skipped step {step!r}. "
            "Requeue the job to finish this page with its earlier values. If a condition around a "
            "step can change, decide it in a step."
        )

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
        if begun and self._item:
            begun["step"] = _last_step(self._item)
        return self._with_details(length=len(self._current), begun=begun, same_attempt=True)

    def finish(self) -> None:
        self.position = Saved(self._cursor, done=self._done(), details=self._details.copy())
        self._item, self._record = None, {}


def _dump(value: object) -> str:
    """Return a value as it is saved, or "" if it cannot be."""
    with suppress(Unsupported, RecursionError):
        return CODEC.dump(value)
    return ""


def _checksum(pages: list[Any]) -> int:
    """Hash the list fields of API pages, ignoring other fields such as a request id."""
    return digest(identity([top_lists(page) or page for page in pages]))


def _last_step(item: Scope) -> str | None:
    """Return the step that has failed last, or else the last step or loop that was saved."""
    saved = item.saved.copy()
    failed = [name for name in item.failures.copy() if name not in saved]
    name = next((name for name in reversed([*saved, *failed]) if name[0] != INTERNAL), "")
    return name if name and "://" not in name else None  # A new URL would change the name.


def _ends_the_run(error: Exception) -> bool:
    # Celery has its own classes with these names.
    is_named = type(error).__name__ in ("Retry", "SoftTimeLimitExceeded")
    return is_named or isinstance(error, (VTRRError, Snooze, Discard, JobStopped))
