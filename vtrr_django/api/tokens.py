"""The lease tokens that clients get. They add the claim time and tenant to the engine's token.

One server process may grant a lease and another may end it. The extra values let the second process
record the tenant's statistics. If the job has a lock, its claim time has a leading zero.
That only decides whether to look the lock up.
"""

from __future__ import annotations

import base64
import binascii
import re
import time
from dataclasses import dataclass
from typing import Final

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.locks import lock_of
from vtrr_django.domain.values import check_partition_key
from vtrr_django.exceptions import ValidationError

MAX_TOKEN_LENGTH: Final = 2048
"""A tenant key of 255 characters takes up to 1,360 characters in Base64."""

_TOKEN = re.compile(r"([!-~]{1,256})~([0-9]{1,15})~([A-Za-z0-9_-]{0,1360})")


@dataclass(frozen=True, kw_only=True, slots=True)
class ClientToken:
    """A decoded token. ``token`` is the engine's token, and ``claimed_at`` is Unix time."""

    token: str
    claimed_at: float
    partition_key: str
    has_lock: bool = False


def encode_token(job: LeasedJob, now: float | None = None) -> str:
    """Return the client's token for a job that was just leased."""
    milliseconds = round((time.time() if now is None else now) * 1000)
    key = base64.urlsafe_b64encode(job.partition_key.encode()).decode().rstrip("=")
    mark = "" if lock_of(job.options) is None else "0"
    return f"{job.token}~{mark}{milliseconds}~{key}"


def decode_token(text: str) -> ClientToken | None:
    """Decode a client's token, or return None if it is malformed."""
    match = _TOKEN.fullmatch(text) if len(text) <= MAX_TOKEN_LENGTH else None
    if match is None:
        return None
    token, milliseconds, key = match.groups()
    try:
        partition_key = base64.urlsafe_b64decode(key + "=" * (-len(key) % 4)).decode()
        check_partition_key(partition_key, "token", required=False)
    except (binascii.Error, UnicodeDecodeError, ValidationError):
        return None
    return ClientToken(
        token=token,
        claimed_at=int(milliseconds) / 1000,
        partition_key=partition_key,
        has_lock=milliseconds.startswith("0"),
    )
