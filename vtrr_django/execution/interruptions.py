"""Decide where a soft time limit or a forced stop may be raised in a job.

Logging and finalizers could swallow the exception or deadlock. A database driver would leave its
connection in the middle of a reply, and Django in the middle of starting or ending a transaction.
A job that mostly logs or queries is rarely anywhere else, so those calls raise it themselves.

If the job catches the exception, it is not raised again, so the job can clean up. If Python
discards it and calls ``sys.unraisablehook``, it is raised again.
"""

from __future__ import annotations

import dis
import logging
import math
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from types import FrameType
from typing import Any, Final

from vtrr_django.domain.forks import at_fork

CALL_SECONDS: Final = 0.5
"""How long a blocking call or a query may go on before it is interrupted."""

TRANSACTION_SECONDS: Final = 10.0
"""The same for a query whose cancellation would abort the job's transaction."""

DRIVER_SECONDS: Final = 15.0
"""The longest wait for a database call. After that, the exception may break the connection."""

_DRIVERS: Final = {"psycopg", "psycopg2", "pymysql", "MySQLdb"}
_TRANSACTIONS: Final = {"django.db.transaction", "django.db.backends.base.base"}
_QUERY: Final = ("vtrr_django.execution.connections.running_queries", "track_query")
_SAFE_IN_TRANSACTIONS: Final = {
    ("django.db.backends.base.base", "run_and_clear_commit_hooks"),  # They are the job's own code.
    ("vtrr_django.execution.connections.pools", "get"),  # It has no connection yet.
}

_SAFE_IN_LOGGING = {"debug", "info", "warning", "error", "exception", "critical", "log", "_log"}
_SAFE_IN_LOGGING |= {"warn", "fatal", "makeRecord"}  # None of these locks or catches anything.

_LOAD_SPECIAL = dis.opmap.get("LOAD_SPECIAL")  # New in Python 3.14.

_active: set[Interruption] = set()
at_fork(after_in_child=_active.clear)


class Interruption:
    """An exception to raise in a job's thread. Raisers acquire ``delivered`` to do it once.

    ``within`` is the time that is left until the job's hard limit, which shortens the waits.
    Nothing is raised or cancelled during the first ``delay`` seconds of it.
    ``is_being_sent`` is set while another thread may hold ``delivered`` only for a moment.
    """

    def __init__(
        self,
        thread: int,
        exception: type[BaseException],
        within: float = math.inf,
        delay: float = 0.0,
    ) -> None:
        self.thread, self.exception, self.delivered = thread, exception, threading.Lock()
        self.is_being_sent = False
        self._due_at = due = time.monotonic() + delay
        within -= delay
        self.call_seconds = min(CALL_SECONDS, within / 8)
        self._cancel_at = [due + self.call_seconds, due + min(TRANSACTION_SECONDS, within / 2)]
        self._waits_until = due + min(DRIVER_SECONDS, within * 3 / 4)
        _active.add(self)
        if getattr(factory := logging.getLogRecordFactory(), "func", None) is not _create_record:
            logging.setLogRecordFactory(partial(_create_record, factory))
        if getattr(sys.unraisablehook, "func", None) is not _on_unraisable:
            sys.unraisablehook = partial(_on_unraisable, sys.unraisablehook)

    def end(self) -> None:
        """Stop trying to raise the exception, because the job has ended."""
        _active.discard(self)

    def can_raise(self, frame: FrameType | None) -> bool:
        """Return whether the thread can be interrupted at ``frame``."""
        if (now := time.monotonic()) < self._due_at:
            return False
        waits = now < self._waits_until and _is_in_database_call(frame)
        return not (waits or _is_in_logging_or_finalizer(frame))

    def cancel_if_due(self, cancel_query: Callable[..., object]) -> None:
        """Cancel the query that delays the exception. The first attempt spares a transaction."""
        due = self._cancel_at
        if due and time.monotonic() >= due[0] and not self.delivered.locked():
            del due[0]
            cancel_query(self.thread, spares_transaction=bool(due))


def _calls(frame: FrameType | None) -> Iterator[tuple[str, str]]:
    """Yield the module and function of a frame and of its callers."""
    while frame is not None:
        yield str(frame.f_globals.get("__name__")), frame.f_code.co_name
        frame = frame.f_back


def _is_in_logging_or_finalizer(frame: FrameType | None) -> bool:
    return any(
        function in ("__del__", "_on_unraisable")
        or (module in ("logging", "logging.handlers") and function not in _SAFE_IN_LOGGING)
        for module, function in _calls(frame)
    )


def _is_in_database_call(frame: FrameType | None) -> bool:
    for module, function in _calls(frame):
        if (module, function) in _SAFE_IN_TRANSACTIONS:
            return False
        is_driver = module.partition(".")[0] in _DRIVERS
        if is_driver or module in _TRANSACTIONS or (module, function) == _QUERY:
            return True
    return False


def is_entering_block(frame: FrameType, offset: int) -> bool:
    """Return whether the instruction at ``offset`` is a ``with`` statement's call of __enter__().

    Python 3.14 delivers an exception between that call and the block, and so never calls
    __exit__(). A lock that the thread was waiting for would stay locked.
    """
    return offset >= 2 and frame.f_code.co_code[offset - 2] == _LOAD_SPECIAL


def _own() -> list[Interruption]:
    return [one for one in _active.copy() if one.thread == threading.get_ident()]


def raise_if_due() -> None:
    """Raise this thread's waiting exception, if that is safe where the caller was called."""
    for one in _own() if _active else ():
        while one.is_being_sent:
            time.sleep(0)
        if one.can_raise(sys._getframe(2)) and one.delivered.acquire(blocking=False):
            raise one.exception


def _create_record(factory: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    raise_if_due()
    return factory(*args, **kwargs)


def _on_unraisable(hook: Callable[[Any], object], unraisable: Any) -> None:
    for one in _own():
        if unraisable.exc_type is one.exception and one.delivered.locked():
            one.delivered.release()
    hook(unraisable)
