"""Check the password of HTTP Basic authentication in constant time."""

from __future__ import annotations

import base64
import binascii
import secrets
from collections.abc import Sequence

from vtrr_django.domain.http import signature

_COMPARISON_KEY = secrets.token_hex(32)


def has_password(header: bytes, accepted: Sequence[str]) -> bool:
    """Return whether an ``Authorization`` header has an accepted password, with any username."""
    password = _password(header)
    valid = False
    for secret in accepted:
        # Compare digests, because comparing the values would reveal the secret's length.
        digest = signature.sign(_COMPARISON_KEY, password).encode()
        valid |= signature.verify(digest, (_COMPARISON_KEY,), secret.encode())
    return valid


def _password(header: bytes) -> bytes:
    scheme, _, credentials = header.partition(b" ")
    if scheme.lower() != b"basic":
        return b""
    try:
        return base64.b64decode(credentials.strip(), validate=True).partition(b":")[2]
    except binascii.Error:
        return b""
