"""Compare the saved pages of an unfinished item with those that a retry has fetched again."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from vtrr_django.steps.identity import identity
from vtrr_django.steps.readers.page_records import fields_of, has_url, id_of, lists_in
from vtrr_django.steps.records import Saved

_EXPIRING: Final = re.compile(r"://|url|link|token|sig|expir", re.IGNORECASE)
_URL_WITH_QUERY: Final = re.compile(r"://\S+\?")

_Records = dict[str, dict[str, Any]]
"""Records by the path of their list, and then by their id."""


def may_expire(text: str) -> bool:
    """Return whether a page's JSON seems to have URLs or tokens."""
    return bool(_EXPIRING.search(text))


def obstacle(pages: list[Any], steps: Mapping[str, Saved]) -> str:
    """Return why new values could not be matched to these records and their steps, or ""."""
    records = [one for by_id in _records_in(pages).values() for one in by_id.values()]
    has_inner_loop = any(one.details.get("kind") == "iterable" for one in steps.values())
    # An inner loop compares other records by value, and would refuse their new URLs.
    if not records or (has_inner_loop and has_url(map(identity, records))):
        return 'its records have no unique "id". Add one in the function'
    if any(map(_URL_WITH_QUERY.search, _finished(steps))):
        return "a finished step is named after a signed URL. Use the record's id instead"
    return ""


def _finished(steps: Mapping[str, Saved]) -> Iterator[str]:
    for name, one in steps.items():
        yield from [name] if one.finished else _finished(one.inner)


def _lists_of(pages: list[Any]) -> Iterator[tuple[str, Any]]:
    """Yield the lists of records. That is ``pages`` itself if each is one record with a URL."""
    lists = [pair for page in pages for pair in lists_in(page) if all(map(id_of, pair[1]))]
    yield from lists
    if not lists and all(id_of(page) and has_url(fields_of(page).values()) for page in pages):
        yield "", pages


def _records_in(pages: list[Any]) -> _Records:
    lists: dict[str, list[Any]] = {}
    for path, records in _lists_of(pages):
        lists.setdefault(path, []).extend(records)
    by_id = {path: {str(id_of(one)): one for one in lists[path]} for path in lists}
    return {path: records for path, records in by_id.items() if len(records) == len(lists[path])}


def is_same(saved: list[Any], fresh: list[Any]) -> bool:
    """Return whether the pages list the same records in the same order."""

    def describe(page: object) -> object:
        lists = {path: [id_of(one) or identity(one) for one in of] for path, of in lists_in(page)}
        return id_of(page), lists

    return list(map(describe, saved)) == list(map(describe, fresh))


def main_ids(pages: list[Any], saved: list[Any]) -> set[str]:
    """Return the ids in the list that is the longest in ``saved``. Others hold related records."""
    known = _records_in(saved)
    return set(_records_in(pages).get(max(known, key=lambda path: len(known[path])), ()))


def update_records(saved: list[Any], fresh: list[Any]) -> None:
    """Replace each saved record that the fresh pages still have."""
    known, newer = _records_in(saved), _records_in(fresh)
    for path, records in _lists_of(saved):
        if path in known and path in newer and isinstance(records, list):
            records[:] = [newer[path].get(str(id_of(one)), one) for one in records]
