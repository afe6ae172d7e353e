"""Avoid raising a soft time limit in logging or finalizers, which could swallow it or deadlock.

If the job catches the exception, it is not raised again, so the job can clean up. If Python
discards it and calls ``sys.unraisablehook``, it is raised again.
"""

from __future__ import annotations

import dis
import logging
import sys
import threading
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

from vtrr_django.domain.forks import at_fork

_SAFE_IN_LOGGING = {"debug", "info", "warning", "error", "exception", "critical", "log", "_log"}
_SAFE_IN_LOGGING |= {"warn", "fatal", "makeRecord"}  # None of these locks or catches anything.

_LOAD_SPECIAL = dis.opmap.get("LOAD_SPECIAL")  # New in Python 3.14.

_active: set[Interruption] = set()
at_fork(after_in_child=_active.clear)


class Interruption:
    """A soft time limit's exception for a thread. Raisers acquire ``delivered`` to do it once."""

    def __init__(self, thread: int, exception: type[BaseException]) -> None:
        self.thread, self.exception, self.delivered = thread, exception, threading.Lock()
        _active.add(self)
        if getattr(factory := logging.getLogRecordFactory(), "func", None) is not _create_record:
            logging.setLogRecordFactory(partial(_create_record, factory))
        if getattr(sys.unraisablehook, "func", None) is not _on_unraisable:
            sys.unraisablehook = partial(_on_unraisable, sys.unraisablehook)

    def end(self) -> None:
        """Stop trying to raise the soft time limit's exception, because the job has ended."""
        _active.discard(self)


def can_raise(frame: FrameType | None) -> bool:
    """Return whether a thread at ``frame`` can be interrupted: not in logging or a finalizer."""
    while frame is not None:
        module, function = frame.f_globals.get("__name__"), frame.f_code.co_name
        if function in ("__del__", "_on_unraisable") or (
            module in ("logging", "logging.handlers") and function not in _SAFE_IN_LOGGING
        ):
            return False
        frame = frame.f_back
    return True


def is_entering_block(frame: FrameType, offset: int) -> bool:
    """Return whether the instruction at ``offset`` is a ``with`` statement's call of __enter__().

    Python 3.14 delivers an exception between that call and the block, and so never calls
    __exit__(). A lock that the thread was waiting for would stay locked.
    """
    return offset >= 2 and frame.f_code.co_code[offset - 2] == _LOAD_SPECIAL


def _own() -> list[Interruption]:
    return [one for one in _active.copy() if one.thread == threading.get_ident()]


def _create_record(factory: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Create a log record, or first raise a due soft time limit, which logging would postpone."""
    for one in _own() if _active else ():
        if can_raise(sys._getframe()) and one.delivered.acquire(blocking=False):
            raise one.exception
    return factory(*args, **kwargs)


def _on_unraisable(hook: Callable[[Any], object], unraisable: Any) -> None:
    for one in _own():
        if unraisable.exc_type is one.exception and one.delivered.locked():
            one.delivered.release()
    hook(unraisable)
