"""The conditions that find failed jobs by their errors, for the admin and ``vtrr_requeue``."""

from __future__ import annotations

from django.db.models import Q
from django.db.models.functions import Lower
from django.db.models.lookups import Contains


def class_contains(term: str) -> Q:
    """Match part of an error class, ignoring case. A number doesn't match a name like urllib3.

    The module and the name are matched separately, so that ``json.JSONDecodeError`` finds
    ``json.decoder.JSONDecodeError``.
    """
    if term.strip().isdecimal():
        return Q(pk__in=[])
    module, dot, name = term.strip().rpartition(".")
    parts = [module + dot, dot + name] if dot else [name]
    return Q(*(_contains("error_class", part) for part in parts))


def message_contains(term: str) -> Q:
    """Match part of an error's message, ignoring case. 503 doesn't match 15030 or a503f."""
    term = term.strip()
    if term.isdecimal():
        return Q(reason__contains=term, reason__regex=f"(^|[^0-9A-Za-z]){term}([^0-9A-Za-z]|$)")
    return _contains("reason", term)


def _contains(column: str, text: str) -> Q:
    # icontains would be case-sensitive with the column's binary collation on MariaDB.
    lowered = Q(Contains(Lower(column), text.lower()))
    # Some databases only lowercase ASCII letters.
    return lowered if text.isascii() else lowered | Q(**{f"{column}__icontains": text})
