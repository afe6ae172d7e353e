"""Wait only once for a broker that doesn't answer.

Sending a trigger takes several calls, and we or kombu repeat each that fails. That helps with a
closed connection, but a broker that hangs would make an enqueue wait for every timeout.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

RETRY_SECONDS: Final = 1.0
"""For how long an enqueue still repeats calls that have failed."""

_give_up_at: ContextVar[float] = ContextVar("vtrr_give_up_at", default=math.inf)


class BrokerHung(Exception):
    """A call to the broker has failed too late to be repeated."""


@contextmanager
def one_timeout() -> Iterator[None]:
    """Raise ``BrokerHung`` in the block, instead of continuing after a slow failure."""
    token = _give_up_at.set(time.monotonic() + RETRY_SECONDS)
    try:
        yield
    finally:
        _give_up_at.reset(token)


def is_enqueuing() -> bool:
    """Return whether the caller is in ``one_timeout()``."""
    return _give_up_at.get() < math.inf


def raise_if_hung(error: Exception, interval: float = 0.0) -> None:
    """Call this before continuing after a broker's error. It is also an ``errback`` for kombu."""
    if isinstance(error, BrokerHung):
        raise error
    if time.monotonic() >= _give_up_at.get():
        raise BrokerHung(f"{type(error).__name__}: {error}") from error
