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
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


def is_async_code() -> bool:
    """Return whether an event loop is running the caller."""
    if (loop := asyncio._get_running_loop()) is None:
        return False
    frames = traceback.walk_stack(sys._getframe())
    return asyncio.current_task(loop) is not None or any(
        str(frame.f_globals.get("__name__")).startswith("asyncio.") for frame, _ in frames
    )


def _loop_to_hide() -> Any:
    """Return this thread's suspended loop, if it keeps Django from running queries.

    With ``DJANGO_ALLOW_ASYNC_UNSAFE``, the loop must stay. Django uses other connections without
    it, and would switch between them in the middle of a job's transaction.
    """
    loop = asyncio._get_running_loop()
    if loop is None or is_async_code() or os.environ.get("DJANGO_ALLOW_ASYNC_UNSAFE"):
        return None
    return loop


@contextmanager
def without_idle_loop() -> Iterator[None]:
    """Unregister a suspended loop during our own queries, which must not resume it."""
    if (loop := _loop_to_hide()) is None:
        yield
        return
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)


def hide_idle_loop() -> None:
    """Unregister the loop that a job has left, until a later job resumes it."""
    if (loop := _loop_to_hide()) is not None:
        loop.call_soon(asyncio._set_running_loop, loop)
        if hasattr(loop, "_ready"):  # The callbacks that are already waiting need the loop too.
            loop._ready.rotate(1)
        asyncio._set_running_loop(None)
