"""The conditions that find failed jobs by their errors, for the admin and ``vtrr_requeue``."""

from __future__ import annotations

import re
from typing import Final

from django.db.models import Q
from django.db.models.functions import Lower
from django.db.models.lookups import Contains, Regex

_QUOTES: Final = ('""', "“”", "''", "\u2018\u2019")
_WHITESPACE: Final = re.compile(r"\s+", re.ASCII)
_WITH_CLASS: Final = re.compile(r"(\w+(?:\.\w+)+):?\s+(.+)", re.DOTALL)


def unquote(term: str) -> str:
    """Remove the quotes around a phrase. Single ones stay on a word, as in ``KeyError: 'id'``."""
    term = term.strip()
    quotes, phrase = term[:1] + term[-1:], term[1:-1].strip()
    if quotes not in _QUOTES or not phrase or any(quote in phrase for quote in quotes):
        return term
    return term if quotes == "''" and not _WHITESPACE.search(phrase) else phrase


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
    """Match part of an error's message, ignoring case and the kind and amount of whitespace.

    503 doesn't match 15030 or a503f.
    """
    term = term.strip()
    if parts := split_class(term):
        return _has_words(term) | Q(_has_words(parts[1]), error_class=parts[0])
    return _has_words(term)


def split_class(term: str) -> tuple[str, str] | None:
    """Split the last line of a traceback. A stored message has its class without the module."""
    match = _WITH_CLASS.fullmatch(term)
    return (match[1], match[2]) if match else None


def _has_words(term: str) -> Q:
    if term.isdecimal():
        return Q(reason__contains=term, reason__regex=f"(^|[^0-9A-Za-z]){term}([^0-9A-Za-z]|$)")
    if len(words := _WHITESPACE.split(term)) == 1:
        return _contains("reason", term)
    return Q(Regex(Lower("reason"), r"\s+".join(map(_lowered_pattern, words))))


def _lowered_pattern(word: str) -> str:
    """Match a word in a lowercased column. Some databases only lowercase ASCII letters."""
    return "".join(
        re.escape(char.lower()) if char.isascii() else f"({char}|{char.lower()}|{char.upper()})"
        for char in word
    )


def _contains(column: str, text: str) -> Q:
    # icontains would be case-sensitive with the column's binary collation on MariaDB.
    lowered = Q(Contains(Lower(column), text.lower()))
    # Some databases only lowercase ASCII letters.
    return lowered if text.isascii() else lowered | Q(**{f"{column}__icontains": text})
