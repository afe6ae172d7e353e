"""Job ids: UUIDv7 values that strictly increase within a process.

This is method 2 (monotonic random) of RFC 9562, section 6.2. The 74 bits after the timestamp start
at a random value each millisecond and grow by a random step from 1 to 2**32. If they overflow or
the clock goes back, ids run ahead of the clock instead of repeating.

``uuid.uuid7`` needs Python 3.14 and doesn't lock its counter.
"""

from __future__ import annotations

import hashlib
import os
import threading
import time
from collections.abc import Callable
from datetime import datetime
from struct import unpack

from vtrr_django.domain.forks import at_fork

_RANDOM_BITS = 74


class IdGenerator:
    """A thread-safe source of increasing ids. ``clock`` returns Unix time in nanoseconds."""

    def __init__(
        self,
        clock: Callable[[], int] = time.time_ns,
        entropy: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._clock = clock
        self._entropy = entropy
        self._last = 0  # the time and the 74 bits of the last id, as one number
        self._lock = threading.Lock()

    def take(self, n: int) -> list[str]:
        if n < 1:
            return []
        with self._lock:
            now = self._clock() // 1_000_000
            if now > self._last >> _RANDOM_BITS:
                numbers = [now << _RANDOM_BITS | self._random_bits()]
            else:
                numbers = [self._last + 1 + int.from_bytes(self._entropy(4))]
            if n > 1:
                for step in unpack(f"<{n - 1}I", self._entropy(4 * (n - 1))):
                    numbers.append(numbers[-1] + 1 + step)
            self._last = numbers[-1]
        return list(map(_format, numbers))

    def after_fork(self) -> None:
        """Diverge from the parent's sequence, and replace a lock that may be held."""
        self._lock = threading.Lock()
        # One millisecond ahead: still greater than the ids that were inherited.
        self._last = ((self._last >> _RANDOM_BITS) + 1) << _RANDOM_BITS | self._random_bits()

    def _random_bits(self) -> int:
        return int.from_bytes(self._entropy(10), "big") >> 80 - _RANDOM_BITS


def _format(number: int) -> str:
    """Format 122 bits as a UUID with version 7 and variant 2."""
    high, low = number >> 62, number & (1 << 62) - 1 | 2 << 62
    time_hex, low_hex = (high << 4).to_bytes(8).hex(), low.to_bytes(8).hex()
    return f"{time_hex[:8]}-{time_hex[8:12]}-7{time_hex[12:15]}-{low_hex[:4]}-{low_hex[4:]}"


_generator = IdGenerator()

at_fork(after_in_child=_generator.after_fork)


def derived_job_id(at: datetime, seed: str) -> str:
    """Return a job id with the timestamp ``at``. The same arguments always give the same id."""
    digest = hashlib.sha256(f"{at.timestamp()}\0{seed}".encode()).digest()
    bits = int.from_bytes(digest[:10], "big") >> 80 - _RANDOM_BITS
    return _format(int(at.timestamp() * 1000) << _RANDOM_BITS | bits)


def new_job_id() -> str:
    """Return a new id, greater than every one this process made before."""
    return _generator.take(1)[0]


def new_job_ids(n: int) -> list[str]:
    """Return ``n`` new ids in increasing order, much faster than one by one."""
    return _generator.take(n)
