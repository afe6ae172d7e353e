"""Let synchronous code use Django beside an event loop that only claims to be running.

Playwright's sync API suspends its loop in a greenlet, and leaves it registered as the thread's
running loop. Django then refuses every query in that thread, including those of the worker and of
later jobs.
"""

from __future__ import annotations

import asyncio
import os
import sys
import traceback
from typing import Any


def is_async_code() -> bool:
    """Return whether an event loop is running the caller."""
    if (loop := asyncio._get_running_loop()) is None:
        return False
    frames = traceback.walk_stack(sys._getframe())
    return asyncio.current_task(loop) is not None or any(
        str(frame.f_globals.get("__name__")).startswith("asyncio.") for frame, _ in frames
    )


def hide_idle_loop() -> None:
    """Unregister this thread's suspended loop, if any. It registers itself again when it resumes.

    With ``DJANGO_ALLOW_ASYNC_UNSAFE``, queries work anyway. The loop must then stay, because Django
    uses other connections without it, and would switch to them in the middle of a transaction.
    """
    loop: Any = asyncio._get_running_loop()
    if loop is None or is_async_code() or os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE"):
        return
    loop.call_soon(asyncio._set_running_loop, loop)
    if hasattr(loop, "_ready"):  # The callbacks that are already waiting need the loop too.
        loop._ready.rotate(1)
    asyncio.set_event_loop(loop)  # Playwright may create a future before it resumes the loop.
    asyncio._set_running_loop(None)
