"""Let long maintenance work pause, so that the other steps can run between its chunks.

A maintenance step calls its action inside :meth:`Turns.take`. Anywhere else, such as in a command,
the functions of this module never pause, so the same code does all of its work in one call.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, TypeVar

T = TypeVar("T")

TURN_SECONDS = 0.25
"""How long a step works before it pauses. It always finishes at least one chunk."""


@dataclass
class Turns:
    """The work of one step. ``has_more`` is whether its last turn ended before the work did."""

    has_more: bool = False
    deadline: float = 0.0
    paused: dict[str, Iterator[Any]] = field(default_factory=dict)

    @contextmanager
    def take(self) -> Iterator[None]:
        """Run a block as the next turn."""
        self.has_more, self.deadline = False, time.monotonic() + TURN_SECONDS
        token = _current.set(self)
        try:
            yield
        except BaseException:
            self.has_more = False  # The step must wait before it tries again.
            raise
        finally:
            _current.reset(token)


_current: ContextVar[Turns | None] = ContextVar("vtrr_turns", default=None)


def must_pause() -> bool:
    """Return whether to leave the remaining work for the next turn, which then follows soon."""
    if (turns := _current.get()) is None or time.monotonic() < turns.deadline:
        return False
    turns.has_more = True
    return True


def in_turns(name: str, chunks: Iterator[T]) -> Iterator[T]:
    """Yield from ``chunks`` until the turn ends. The next turn continues that same iterator.

    It must hold no transaction or lock when it yields, and may be continued by another thread.
    """
    turns = _current.get()
    paused = {} if turns is None else turns.paused
    chunks = paused.pop(name, chunks)
    for chunk in chunks:
        yield chunk
        if must_pause():
            paused[name] = chunks
            return
