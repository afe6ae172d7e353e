"""Find the records in a page that a loop's function has returned."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from vtrr_django.steps.identity import identity

_MAX_DEPTH: Final = 4
_ID: Final = re.compile(r"_?(id|pk|uuid|guid)", re.IGNORECASE)
_LABEL: Final = re.compile(
    r"(.*_)?([gs]?id|key|name|filename|path|number|sku|slug)|.*(Id|ID|Key|Name)"
)


def fields_of(value: object) -> Mapping[Any, Any]:
    """Return the fields of a dict or an object. Other values have none."""
    return value if isinstance(value, Mapping) else getattr(value, "__dict__", {})


def top_lists(page: object) -> list[Any]:
    """Return those of a page's own fields that are lists."""
    return [one for one in fields_of(page).values() if isinstance(one, list)]


def lists_in(page: object, path: tuple[str, ...] = ()) -> Iterator[tuple[str, Any]]:
    """Yield the path and the value of each outermost list that isn't empty."""
    if isinstance(page, tuple) and any(isinstance(one, list) for one in page):
        page = dict(enumerate(page))  # Such as the records and their total.
    if isinstance(page, (list, tuple)):
        if page:
            yield ".".join(path), page
    elif isinstance(page, Mapping) and page and all(map(_is_by_id, page.items())):
        yield ".".join(path), tuple(page.values())
    elif len(path) < _MAX_DEPTH:
        for name, value in fields_of(page).items():
            if isinstance(page, Mapping) or not name.startswith("_"):
                yield from lists_in(value, (*path, str(name)))


def _is_by_id(entry: tuple[object, object]) -> bool:
    key, record = entry
    return str(fields_of(record).get("id")) == str(key)


def id_of(record: object) -> str | None:
    """Return a record's id as text, or None if it has none."""
    if isinstance(record, (list, tuple)):
        return identity(record[0]) if has_url(record[1:]) and not has_url(record[:1]) else None
    fields = fields_of(record)
    fields = fields_of(fields.get("node")) or fields  # GraphQL wraps each record.
    # Without an id, the fields that name a file identify it, such as "file_id" or "Key".
    for pattern in (_ID, _LABEL) if has_url(fields.values()) else (_ID,):
        values = [one for name, one in fields.items() if pattern.fullmatch(str(name))]
        if values := [one for one in values if one not in (None, "")]:
            return identity(values)
    return None


def has_url(values: Iterable[object]) -> bool:
    """Return whether one of the values is a URL."""
    return any(isinstance(one, str) and "://" in one for one in values)


def is_error(page: object) -> bool:
    """Return whether a reply reports an error in one of the ways that are common in APIs."""
    if isinstance(page, list) and len(page) == 1 and id_of(page[0]) is None:
        [page] = page
    return any(
        value is False
        if name in ("ok", "success")
        else str(name).lower().startswith("error") and value not in (None, "", 0, [], {})
        for name, value in fields_of(page).items()
    )
