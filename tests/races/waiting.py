"""Poll for a condition with a deadline, instead of sleeping for a fixed time."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

WAIT_TIMEOUT = 120.0
"""The default timeout in seconds. No test depends on how long a wait takes."""


def until(
    check: Callable[[], T], what: str | Callable[[], str], seconds: float = WAIT_TIMEOUT
) -> T:
    """Return the first true result of ``check``. After ``seconds``, fail with ``what``."""
    deadline, pause = time.monotonic() + seconds, 0.005
    while True:
        if found := check():
            return found
        if time.monotonic() >= deadline:
            description = what if isinstance(what, str) else what()
            raise AssertionError(f"Timed out after {seconds:.0f} s waiting for {description}")
        time.sleep(pause)
        pause = min(0.1, 1.2 * pause)  # Constant polling would slow down the other processes.
