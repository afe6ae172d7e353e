"""HMAC-SHA256 request signatures, for both the HTTP API and its client."""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
import time
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote

SIGNATURE: Final = "x-signature"
TIMESTAMP: Final = "x-timestamp"
NONCE: Final = "x-nonce"

WINDOW: Final = 300
"""The maximum clock skew between client and server, in seconds."""

NONCE_LENGTH: Final = 64

_TIMESTAMP = re.compile(rb"[0-9]{1,12}")
_NONCE = re.compile(rb"[A-Za-z0-9_-]{16,%d}" % NONCE_LENGTH)


def canonical(
    method: str, path: str, query: str, *, timestamp: str, nonce: str, body: bytes
) -> bytes:
    """Return the message to sign: five lines followed by the raw body.

    Pass ``path`` decoded, so that both sides encode it the same way. Pass ``query`` as it was sent,
    without the ``?``.
    """
    encoded = quote(path, safe="/", errors="surrogateescape")
    lines = "\n".join((method, encoded, query, timestamp, nonce, ""))
    return lines.encode("utf-8", "surrogateescape") + body


def sign(secret: str, message: bytes) -> str:
    """Return the signature of a canonical message: 64 hexadecimal digits, in lower case."""
    return hmac.new(secret.encode(), message, hashlib.sha256).hexdigest()


def new_nonce() -> str:
    """Return a random nonce."""
    return secrets.token_urlsafe(24)


def signed_headers(secret: str, method: str, path: str, body: bytes) -> dict[str, str]:
    """Return the headers that authenticate one request without a query."""
    timestamp, nonce = str(int(time.time())), new_nonce()
    message = canonical(method, path, "", timestamp=timestamp, nonce=nonce, body=body)
    return {SIGNATURE: sign(secret, message), TIMESTAMP: timestamp, NONCE: nonce}


def verify(signature: bytes, accepted: Sequence[str], message: bytes) -> bool:
    """Check in constant time whether one of the accepted secrets made the signature."""
    valid = False
    for secret in accepted:
        valid |= hmac.compare_digest(sign(secret, message).encode(), signature)
    return valid


def is_fresh(timestamp: bytes, now: float) -> bool:
    """Return whether a signed request's timestamp is well-formed and close enough to ``now``."""
    return bool(_TIMESTAMP.fullmatch(timestamp)) and abs(now - int(timestamp)) <= WINDOW


def is_nonce(nonce: bytes) -> bool:
    """Return whether a nonce is well-formed."""
    return bool(_NONCE.fullmatch(nonce))
