"""Keep a job's asyncio timeouts from expiring because another job has blocked the shared loop.

A client would otherwise fail a request whose response has been waiting in its socket.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any


@dataclass
class Stall:
    """How long other jobs have blocked the loop since a job started."""

    seconds: float = 0.0


def extend_timeouts(loop: asyncio.AbstractEventLoop, own_stall: Callable[[], Stall | None]) -> None:
    """Delay each timer by its job's stalls. ``own_stall`` returns those of the current job."""
    call_at = loop.call_at

    def call_later_if_stalled(
        when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> asyncio.TimerHandle:
        is_sleep = getattr(callback, "__name__", "") == "_set_result_unless_cancelled"
        if is_sleep or (stall := own_stall()) is None:
            return call_at(when, callback, *args, context=context)

        def fire(stalled_before: float) -> None:
            if handle.cancelled():
                return
            if (stalled := stall.seconds) > stalled_before:
                later = max(when + stalled - stalled_at_first, loop.time())
                call_at(later, fire, stalled, context=context)
            else:
                callback(*args)

        stalled_at_first = stall.seconds
        handle = call_at(when, fire, stalled_at_first, context=context)
        return handle

    loop.call_at = call_later_if_stalled  # type: ignore[method-assign,assignment]
