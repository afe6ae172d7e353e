"""Values that are far larger as JSON than in memory, and a check of memory use.

Expanding one takes megabytes rather than gigabytes, so a failing test can't exhaust the machine.
"""

import tracemalloc
from contextlib import contextmanager

LIMIT = 10_000
"""The ``MAX_PAYLOAD_BYTES`` and ``MAX_RESULT_BYTES`` to use with these values."""

LONG = "x" * 20_000


def repeated(value=LONG):
    return [value] * 1000


def doubled(times, wrap=lambda value: [value, value], value=1):
    for _ in range(times):
        value = wrap(value)
    return value


def cycle():
    value = []
    value.append(({"again": value},))
    return value


def endless(value):
    """Repeat a value. Fail the test instead of hanging if the reader doesn't stop."""
    yield from [value] * 1000
    raise AssertionError("The iterable was read without a limit.")


@contextmanager
def little_memory(limit=1_000_000):
    """Assert that the block never holds more than ``limit`` new bytes."""
    tracemalloc.start()
    try:
        yield
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < limit
