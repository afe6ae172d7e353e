"""Give up on our own calls if their connection goes silent, so that their threads continue.

The drivers wait for a reply forever, and TCP keepalive only reaches as far as a proxy. A fixed
deadline would also end statements that are only slow, such as an atomic job's commit. Instead,
after ``SILENT_SECONDS`` without traffic, a thread asks the server whether it runs the statement.

If nothing answers, a ``repeatable()`` call gives up, and any other waits. The project's own
queries are never watched, because a retry after a late reply would repeat their writes.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from django.db.utils import DatabaseErrorWrapper, OperationalError

from vtrr_django.db import failover, other_sessions, sessions
from vtrr_django.domain.context.repeatable import is_repeatable, repeatable
from vtrr_django.domain.forks import at_fork

logger = logging.getLogger("vtrr_django.queue")

TICK = 1.0
"""Waits are counted in ticks, so that the time for which this process was frozen is ignored."""

SILENT_SECONDS: Final = 4

LOCKED_SECONDS: Final = 20
"""How long a statement outside a transaction waits for a lock. See ``timeouts`` for the others."""

_VENDORS: Final = ("postgresql", "mysql")
_SLOWEST_RATE: Final = 100_000  # Characters per second.
_LOCKED: Final = f"A statement waited for a lock for over {LOCKED_SECONDS} s."
_NOT_RUNNING: Final = "There was no reply, and the server is not running the statement."
_UNREACHABLE: Final = "There was no reply, and a new connection gets none either."


class NoReply(OperationalError):
    """A call was interrupted at its deadline. Its connection must not be used again."""


@dataclass(eq=False)
class _Call:
    """One call to a driver.

    Attributes:
        ticks_left: Counts down to the next question to the server, while ``traffic`` is unchanged.
        reason: Why the call was interrupted, if it was.
    """

    driver: Any
    ticks_left: float
    is_repeatable: bool = field(default_factory=is_repeatable)
    began: float = field(default_factory=time.monotonic)
    traffic: bytes | None = None
    reason: str = ""


class _Watch(DatabaseErrorWrapper):
    """Stands in for ``wrap_database_errors``, which surrounds each call to a connection's driver.

    Attributes:
        allowance: Extra seconds for the next call.
    """

    def __init__(self, django: Any, driver: Any) -> None:
        super().__init__(django)
        self.django, self._driver = django, driver
        self.allowance = 0
        self._calls: list[_Call] = []

    def __enter__(self) -> None:
        driver = self._driver or self.django.connection
        sessions.remember(driver)
        self._calls.append(_Call(driver, SILENT_SECONDS + self.allowance / TICK))
        self.allowance = 0

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        if reason := self._calls.pop().reason:
            failover.expire(self.django)  # The idle connections are probably silent too.
            if isinstance(error, self.django.Database.Error):
                self.django.errors_occurred = True
                raise NoReply(reason) from error
        super().__exit__(kind, error, traceback)

    # Other threads call the remaining methods.

    def tick(self) -> None:
        for call in self._calls[-1:]:
            if call.driver is None:  # It is connecting, which has its own timeout.
                return
            with sessions.socket_of(call.driver) as borrowed:
                traffic = sessions.traffic(borrowed)
            call.ticks_left -= 1
            if traffic != call.traffic:
                call.traffic, call.ticks_left = traffic, max(call.ticks_left, SILENT_SECONDS - 1)
            elif call.ticks_left <= 0:
                call.ticks_left = math.inf
                if not _start_thread(self._end_unless_running, call):
                    call.ticks_left = 0

    def _end_unless_running(self, call: _Call) -> None:
        try:
            reason = self._ask_server(call)
        except other_sessions.Unreachable:
            reason = _UNREACHABLE if call.is_repeatable else ""
        except Exception:  # This proves nothing about the call.
            logger.debug("Could not check on a slow statement.", exc_info=True)
            reason = ""
        call.ticks_left = SILENT_SECONDS
        if reason and call in self._calls:
            call.reason = reason
            other_sessions.hang_up(call.driver)
        if call.reason:
            logger.warning("Closed a connection to database %r. %s", self.django.alias, call.reason)

    def _ask_server(self, call: _Call) -> str:
        """Return the reason to close the connection, or "". End its session if it has one."""
        with other_sessions.inspect(self.django, call.driver) as server:
            found, waited = server.read(), time.monotonic() - call.began
            _sleep(TICK / 2)  # The reply may be on its way.
            if server.is_pooled:  # Only its age can show which statement is the call's.
                ages = [one.seconds for one in found.values() if one.is_working]
                may_run = any(age is None or TICK <= age <= waited + 1 for age in ages)
                return _NOT_RUNNING if call.is_repeatable and not may_run else ""
            session_id = sessions.session_id(call.driver)
            if (session := found.get(session_id)) is None:
                return _NOT_RUNNING
            is_stuck = session.waits_for_lock and waited >= LOCKED_SECONDS * TICK
            if session.is_working and not (is_stuck and self.django.autocommit):
                return ""
            reason = _LOCKED if session.is_working else _NOT_RUNNING
            # After a failover, another client may have the id. Its state would rarely be as old.
            if call in self._calls and (session.seconds or 0) >= waited - 1:
                call.reason = reason
                server.end(session_id)
            return reason


@contextmanager
def own_calls(connection: Any, driver: Any = None) -> Iterator[None]:
    """Give the block's calls on a connection a deadline.

    Pass a ``driver``'s connection if Django's doesn't have it yet.
    """
    before = connection.wrap_database_errors
    is_watched = isinstance(before, _Watch) and driver is None
    if is_watched or connection.vendor not in _VENDORS:
        yield
        return
    if not connection.settings_dict["OPTIONS"].get("pool"):
        vars(connection).setdefault("get_new_connection", partial(_connect, connection))
    watch = connection.wrap_database_errors = _Watch(connection, driver)
    try:
        _monitor.add(watch)
        yield
    finally:
        _monitor.watches.discard(watch)
        connection.wrap_database_errors = before


def _connect(connection: Any, params: dict[str, Any]) -> Any:
    if is_repeatable() and isinstance(connection.wrap_database_errors, _Watch):
        return sessions.connect_with_timeout(connection, params, sessions.CONNECT_SECONDS)
    return type(connection).get_new_connection(connection, params)


@contextmanager
def checking(connection: Any, driver: Any = None) -> Iterator[None]:
    """Give a deadline to a block that checks or resets a session, directly through its driver."""
    with repeatable(), own_calls(connection, driver), connection.wrap_database_errors:
        yield


def watch_health_checks(connection: Any) -> None:
    """Give the health checks of a connection a deadline, so that no job gets a silent one."""
    if connection.vendor in _VENDORS:
        vars(connection).setdefault("is_usable", partial(_is_usable, connection))


def _is_usable(connection: Any) -> bool:
    check = type(connection).is_usable
    if not connection.autocommit:  # Closing the connection would lose the transaction.
        return bool(check(connection))
    with checking(connection):
        return bool(check(connection))


def allow_for(connection: Any, characters: int) -> None:
    """Extend the deadline of a large statement, which a proxy may buffer and pass on slowly."""
    if characters > _SLOWEST_RATE and isinstance(watch := connection.wrap_database_errors, _Watch):
        watch.allowance = characters // _SLOWEST_RATE


class _DeadlineThread:
    """Runs a thread while any calls are watched."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.watches: set[_Watch] = set()
        self._is_running = False
        self._lock = threading.RLock()

    def add(self, watch: _Watch) -> None:
        with self._lock:
            self.watches.add(watch)
            self._is_running = self._is_running or _start_thread(self._run)

    def _run(self) -> None:
        while True:
            _sleep(TICK)
            with self._lock:
                if not (watches := self.watches.copy()):
                    self._is_running = False
                    return
            for one in watches:
                try:
                    one.tick()
                except Exception:  # Its own thread may have just closed the connection.
                    logger.debug("Could not check a connection.", exc_info=True)


def _sleep(seconds: float) -> None:
    threading.Event().wait(seconds)  # A project's tests may have replaced time.sleep().


def _start_thread(function: Callable[..., object], *arguments: object) -> bool:
    """Start a thread. Return False if Python is exiting or has too many."""
    with suppress(RuntimeError):
        threading.Thread(
            target=function, args=arguments, name="vtrr-deadlines", daemon=True
        ).start()
        return True
    return False


_monitor = _DeadlineThread()
at_fork(after_in_child=_monitor.reset)
