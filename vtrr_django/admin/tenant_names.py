"""Display names of tenants, from ``VTRR["TENANT_NAMES"]``."""

from __future__ import annotations

import logging
from collections.abc import Iterable

from django.utils.html import format_html
from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.conf import get_settings

logger = logging.getLogger("vtrr_django.admin")


class TenantNames:
    """The display names for one page.

    A page passes all of its keys to the constructor or to one :meth:`load` call, so that the
    project's callable runs once. The other methods never call it.
    """

    def __init__(self, keys: Iterable[str | None] = ()) -> None:
        self._names: dict[str, str] = {}
        self.load(keys)

    def load(self, keys: Iterable[str | None]) -> None:
        """Look up the names of the keys that are not loaded yet."""
        missing = {key: "" for key in keys if key and key not in self._names}
        if not missing or (source := get_settings().tenant_names) is None:
            return
        self._names |= missing
        try:
            found = source(list(missing)) if callable(source) else source
            self._names |= {
                str(key): str(name)
                for key, name in found.items()
                if str(key) in missing and name is not None
            }
        except Exception:
            logger.exception(
                "VTRR['TENANT_NAMES'] failed, so the admin shows tenant keys. It must accept a "
                "list of strings and return a dictionary of names by key."
            )

    def name(self, key: str) -> str:
        """Return the display name, or "" if the tenant has none that differs from its key."""
        name = self._names.get(key, "") if key else gettext("No tenant")
        return "" if name == key else name

    def label(self, key: str) -> str:
        """Return ``Name (key)`` or the key, neither escaped nor truncated."""
        name = self.name(key)
        return f"{name} ({key or markup.NO_KEY})" if name else key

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
