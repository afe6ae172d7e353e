"""Lease tokens. Their prefix lets another process find the leases of a process that died."""

from __future__ import annotations

import secrets
from contextvars import ContextVar

PREFIX: ContextVar[str] = ContextVar("vtrr_token_prefix", default="")
"""The start of the tokens created in this context. It identifies their process and call."""


def new_prefix() -> str:
    """Return 12 random characters that identify one process, or one of its calls."""
    return secrets.token_hex(6)


def new_token() -> str:
    """Return an unguessable token that starts with ``PREFIX``.

    It has at most 44 characters, so an engine can append a separator and a 64-bit number without
    exceeding the limit of 64.
    """
    return (PREFIX.get() + secrets.token_hex(16))[:44]
