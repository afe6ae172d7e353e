"""Times that a pool's forked processes share, so that they outlast ``--max-tasks-per-child``.

There is no lock, because a race only makes two processes do what one would have done.
"""

from __future__ import annotations

import mmap
import time
import zlib

_times = memoryview(mmap.mmap(-1, 64 * 1024)).cast("d")


def is_recent(event: str, seconds: float) -> bool:
    """Return whether any of the processes has recorded an event in the last ``seconds``."""
    at: float = _times[_index(event)]
    return bool(at) and time.monotonic() < at + seconds


def record(event: str) -> None:
    """Record that an event has just happened."""
    _times[_index(event)] = time.monotonic()


def take_turn(event: str, seconds: float) -> bool:
    """Return True to about one of the processes in each period of ``seconds``."""
    if is_due := not is_recent(event, seconds):
        record(event)
    return is_due


def _index(event: str) -> int:
    return zlib.crc32(event.encode()) % len(_times)
