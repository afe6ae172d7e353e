"""Detect API secrets that are easy to guess."""

from __future__ import annotations

import itertools
import re
from typing import Final

_REQUIRED_LENGTH: Final = 16
MIN_SECRET_LENGTH: Final = 32
"""The recommended length: 128 bits in hexadecimal."""

_MIN_UNIQUE_CHARS = 6
_MIN_RANDOM_CHARS = 8

_COMMON_WORDS = re.compile(
    "secret|passw(or)?d|passphrase|change|please|this|replace|insecure|default|example|"
    "placeholder|sample|demo|test(ing)?|token|admin|root|guest|letmein|welcome|qwert[yz]|asdf|"
    "correct|horse|battery|staple|vtrr|django|liteworks|jobs?|queue|your|key|here|me|the|"
    "0?1234?5?6?7?8?9?0?"
)


def weakness(secret: str) -> str | None:
    """Return why a secret is weak, to follow "The secret ...", or None. It never quotes it."""
    if secret != secret.strip():
        return "starts or ends with whitespace, which some clients remove"
    if len(secret) < _REQUIRED_LENGTH:
        return f"is shorter than {_REQUIRED_LENGTH} characters"
    if len(set(secret)) < _MIN_UNIQUE_CHARS:
        return f"has fewer than {_MIN_UNIQUE_CHARS} unique characters"
    steps = [abs(ord(left) - ord(right)) for left, right in itertools.pairwise(secret)]
    if sum(step <= 1 for step in steps) > len(steps) / 2:
        return "is mostly a sequence such as abcd or 4321"
    if len(_COMMON_WORDS.sub("", re.sub(r"[\W_]+", "", secret.lower()))) < _MIN_RANDOM_CHARS:
        return "consists of easily guessed words"
    return None
