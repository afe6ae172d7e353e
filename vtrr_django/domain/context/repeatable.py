"""Mark the calls to a store that can be abandoned without harm.

A worker repeats its own calls until they succeed, and lease tokens make that safe. A health check
only reads. Such a call may give up on a silent connection without proof that it is lost. A call for
the project, such as an enqueue, may not, because it could still take effect.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_repeatable: ContextVar[bool] = ContextVar("vtrr_repeatable", default=False)

is_repeatable = _repeatable.get


@contextmanager
def repeatable(value: bool = True) -> Iterator[None]:
    """Mark a block's calls. Pass False where such a block calls the project's code."""
    token = _repeatable.set(value)
    try:
        yield
    finally:
        _repeatable.reset(token)
