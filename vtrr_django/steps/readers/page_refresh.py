"""Renew the credentials in saved records, from those that a later run has fetched again.

All other values must stay, because finished steps have acted on them. The saved page also stays if
its records have no ids, the call raises an exception, or the cursor is a scroll id.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import zip_longest
from typing import Any, Final

from vtrr_django.steps.identity import identity
from vtrr_django.steps.readers.page_records import fields_of, has_url, id_of, lists_in
from vtrr_django.steps.records import INTERNAL, Saved

_PAGES: Final = "."
"""The path of pages that are single records."""

_URL: Final = re.compile(r"\w+://")
_SIGNED: Final = re.compile(r"(\w+://|/).+\?\S|Bearer ")
_TEXT_NAME: Final = re.compile(
    r"(?!.*idempot).*(token|signature|secret|jwt|(signed|temporary).?(url|link))|sig", re.IGNORECASE
)
_OTHER_NAME: Final = re.compile(r".*credentials?|.*(token|url|link).?expir.*", re.IGNORECASE)
_COMPANION: Final = re.compile(r"policy|expir.*|.*access.?key.*|x-(amz|goog|ms)-.*", re.IGNORECASE)
"""These fields only belong to a credential if one beside them has changed."""


def _is_credential(name: object, value: object, *, any_url: bool) -> bool:
    if not isinstance(value, str):
        return bool(value and _OTHER_NAME.fullmatch(str(name)))
    is_named = value and any(one.fullmatch(str(name)) for one in (_TEXT_NAME, _OTHER_NAME))
    return bool(is_named or _SIGNED.match(value) or (any_url and _URL.match(value)))


def _without_credentials(value: Any, *, any_url: bool, name: object = "") -> Any:
    """Return a copy in which a signed URL ends before its query, and other credentials are None."""
    if _is_credential(name, value, any_url=any_url):
        return value.partition("?")[0] if isinstance(value, str) and "?" in value else None
    if isinstance(value, dict):
        return {k: _without_credentials(one, any_url=any_url, name=k) for k, one in value.items()}
    if type(value) in (list, tuple):
        return type(value)(_without_credentials(one, any_url=any_url) for one in value)
    return value


def has_credentials(pages: list[Any], *, any_url: bool) -> bool:
    """Return whether a value may expire. With ``any_url``, a URL without a query counts too."""
    return bool(_without_credentials(pages, any_url=any_url) != pages)


def renewed(saved: Any, fresh: Any, *, any_url: bool, name: object = "") -> Any:
    """Return a saved value with the credentials of its fresh version. This may change ``saved``."""
    if type(saved) is not type(fresh) or not fresh:
        return saved
    if _is_credential(name, saved, any_url=any_url):
        return fresh
    if isinstance(saved, dict):
        has_changed = any(
            _is_credential(key, value, any_url=any_url) and fresh.get(key, value) != value
            for key, value in saved.items()
        )
        for key, value in saved.items():
            if has_changed and _COMPANION.fullmatch(str(key)):
                saved[key] = fresh.get(key, value)
            else:
                saved[key] = renewed(value, fresh.get(key), any_url=any_url, name=key)
    elif isinstance(saved, (list, tuple)):
        if all(map(id_of, saved)):
            by_id = {id_of(one): one for one in fresh}
            fresh = [by_id.get(id_of(one)) for one in saved]
        if len(saved) == len(fresh):
            pairs = zip(saved, fresh, strict=True)
            return type(saved)(renewed(old, new, any_url=any_url) for old, new in pairs)
    return saved


def renewed_pages(saved: list[Any], fresh: list[Any], *, any_url: bool) -> list[Any]:
    """Like :func:`renewed`, but ignore the id of a page that has records. It may be a request's."""
    if _PAGES in _records_in(saved):
        return list(renewed(saved, fresh, any_url=any_url))
    return [renewed(old, new, any_url=any_url) for old, new in zip_longest(saved, fresh)]


def records_among(inputs: Iterable[object], pages: Collection[object]) -> list[str]:
    """Return the ids of the records that a step got, or none if it got any other container."""
    given = [one for one in inputs if pages and issubclass(type(one), (dict, list, tuple, set))]
    listed = {id(one) for page in pages if given for _, found in lists_in(page) for one in found}
    return [str(id_of(one)) for one in given] if listed.issuperset(map(id, given)) else []


def unseen_ids(pages: list[Any], steps: Mapping[str, Saved]) -> set[str]:
    """If each finished step of a page only got single records, return the ids of the others."""
    own = [one for name, one in steps.items() if name[0] != INTERNAL or one.inner]
    if not all(seen := [one.details.get("seen", ()) for one in own]):
        return set()
    return set(main_records(pages, pages)).difference(*seen)


def obstacle(pages: list[Any], steps: Mapping[str, Saved]) -> str:
    """Return why new credentials could not be matched to these records and their steps, or ""."""
    records = main_records(pages, pages)
    has_inner_loop = any(one.details.get("kind") == "iterable" for one in steps.values())
    # An inner loop compares other records by value, and would refuse their new URLs.
    if not records or (has_inner_loop and has_url(map(identity, records.values()))):
        return 'its records have no unique "id". Add one in the function'
    if any("://" in name and "?" in name for name in finished_steps(steps)):
        return "a finished step is named after a signed URL. Use the record's id instead"
    return ""


def finished_steps(steps: Mapping[str, Saved]) -> Iterator[str]:
    """Yield the names of the finished steps and loops, including those in unfinished ones."""
    for name, one in steps.items():
        yield from [name] if one.finished else finished_steps(one.inner)


def _records_in(pages: list[Any]) -> dict[str, dict[str, Any]]:
    """Return records by their list's path and their id. A page with a URL can be one record."""
    lists: dict[str, list[Any]] = {}
    for path, records in (pair for page in pages for pair in lists_in(page)):
        if all(map(id_of, records)):
            lists.setdefault(path, []).extend(records)
    if not lists and all(id_of(page) and has_url(fields_of(page).values()) for page in pages):
        lists[_PAGES] = pages
    by_id = {path: {str(id_of(one)): one for one in lists[path]} for path in lists}
    return {path: records for path, records in by_id.items() if len(records) == len(lists[path])}


def main_records(pages: list[Any], saved: list[Any]) -> dict[str, Any]:
    """Return, by id, the list that is the longest in ``saved``. Others hold related records."""
    known = _records_in(saved)
    return _records_in(pages).get(max(known, key=lambda path: len(known[path]), default=""), {})


def has_generated_ids(saved: Mapping[str, Any], fresh: Mapping[str, Any]) -> bool:
    """Return whether distinct records have come again under other ids."""

    def describe(record: object) -> str:
        fields = _without_credentials(dict(fields_of(record)), any_url=False)
        return identity({k: one for k, one in fields.items() if identity([one]) != id_of(record)})

    before, after = (set(map(describe, one.values())) for one in (saved, fresh))
    return len(before) == len(saved) > 1 and before == after
