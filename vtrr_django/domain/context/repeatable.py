"""Mark the calls to a store that can be abandoned without harm.

A worker repeats its own calls until they succeed, which lease tokens make safe, and a health check
only reads. These calls may give up on a silent connection without proof that it is lost. The
project's calls, such as an enqueue, may not, because they could still take effect.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_repeatable: ContextVar[bool] = ContextVar("vtrr_repeatable", default=False)

is_repeatable = _repeatable.get


@contextmanager
def repeatable(value: bool = True) -> Iterator[None]:
    """Mark store calls as safe to abandon if the server hangs. Pass False around project code."""
    token = _repeatable.set(value)
    try:
        yield
    finally:
        _repeatable.reset(token)
