"""Display names of tenants, from ``VTRR["TENANT_NAMES"]``."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable

from django.utils.html import format_html
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.queues.reports.tenant_lookup import is_valid_key, tenant_names

_UUID = re.compile(r"[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){3}-?[0-9a-fA-F]{12}")
_ISOLATES = str.maketrans("", "", "\u2068\u2069")  # They are copied with a name in a sentence.


def keys_in_label(text: str) -> list[str]:
    """Return the keys that ``Name (key)`` may have. Both parts can contain parentheses."""
    text = text.translate(_ISOLATES).strip()
    if not text.endswith(")"):
        return []
    starts = [match.end() for match in re.finditer(r" \(", text)]
    return [key for start in starts if is_valid_key(key := text[start:-1])]


def _spellings(name: str) -> tuple[str, str]:
    return _fold(name), _fold(markup.truncate_middle(name))


def _fold(name: str) -> str:
    return " ".join(name.translate(_ISOLATES).casefold().split())


class TenantNames:
    """The display names for one page.

    A page passes all of its keys to the constructor or to one :meth:`load` call, so that the
    project's callable runs once. The other methods never call it.
    """

    def __init__(self, keys: Iterable[str | None] = ()) -> None:
        self._names: dict[str, str] = {}
        self._shortened: Counter[str] = Counter()
        self.load(keys)

    def load(self, keys: Iterable[str | None]) -> None:
        """Look up the names of the keys that are not loaded yet."""
        missing = {key: "" for key in keys if key and key not in self._names}
        self._names |= missing | tenant_names(missing)
        self._shortened.update(map(self._short, missing))

    def name(self, key: str) -> str:
        """Return the display name, or "" if the tenant has none that differs from its key."""
        name = self._names.get(key, "") if key else gettext("No tenant")
        return "" if name == key else name

    def with_name(self, keys: Iterable[str], text: str) -> list[str]:
        """Return the key that is shown as ``Name (key)``, or else the keys that have this name."""
        wanted, in_label = _fold(text), {*keys_in_label(text), ""}
        named = [key for key in keys if self.name(key)]
        labelled = [
            key
            for key in named
            if key in in_label and wanted in (_fold(self.label(key)), _fold(self.text(key)))
        ]
        return labelled or [key for key in named if wanted in _spellings(self.name(key))]

    def search(self, keys: Collection[str], query: str) -> list[str]:
        """Return the keys that match by prefix, name or part of the name, an exact key first."""
        term = query.strip() or query
        named = set(self.with_name(keys, term))
        matches = [
            key
            for key in keys
            if key in named
            or key.startswith((query, term))
            or term.casefold() in self.name(key).casefold()
        ]
        return sorted(matches, key=lambda key: (key != query, key != term))

    def label(self, key: str) -> str:
        """Return ``Name (key)`` or the key, neither escaped nor truncated."""
        name = self.name(key)
        return f"{name} ({key or markup.NO_KEY})" if name else key

    def short(self, key: str) -> str:
        """Return the name or the start of a UUID, unless another loaded tenant has the same."""
        short = self._short(key)
        others = self._shortened[short] - (key in self._names)
        return self.label(key) if others else short

    def _short(self, key: str) -> str:
        return self.name(key) or (f"{key[:8]}…" if _UUID.fullmatch(key) else key)

    def text(self, key: str) -> str:
        """Return the name and the key for use in a plain-text sentence."""
        name = self.name(key)
        return (
            f"{markup.plain_name(name)} ({markup.plain_name(key)})"
            if name
            else markup.plain_name(key)
        )

    def html(self, key: str) -> str:
        """Return the name and the key as safe HTML."""
        name = self.name(key)
        if not name:
            return markup.name(key)
        return format_html(
            '<span class="vtrr-tenant">{} <span class="vtrr-key">({})</span></span>',
            markup.name(name),
            markup.name(key or markup.NO_KEY),
        )
