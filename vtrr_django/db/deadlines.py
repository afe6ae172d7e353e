"""Close database connections that have gone silent, so that the threads waiting on them continue.

The drivers wait for a reply forever, and TCP keepalive only reaches as far as a proxy. A fixed
deadline would also end statements that are only slow. Instead, after ``SILENT_SECONDS`` without
traffic, a thread asks the server over a new connection whether it is working on the statement.

A call is interrupted if the server shows that its session is gone or idle. A ``repeatable()`` call
also gives up if nothing answers at all, or if a pooler's server is running none of our statements.
In every other case, the call keeps waiting. The project's own queries are never watched, because a
late reply looks exactly like a lost one, and a retry would repeat their writes.
"""

from __future__ import annotations

import logging
import math
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from django.db.utils import DatabaseErrorWrapper, OperationalError

from vtrr_django.db import activity, failover, sessions
from vtrr_django.db.activity import Inspector, LoginFailed, ServerSession, SessionActivity
from vtrr_django.domain.context.repeatable import is_repeatable, repeatable
from vtrr_django.domain.forks import at_fork

logger = logging.getLogger("vtrr_django.queue")

TICK = 1.0
"""Waits are counted in ticks, so that the time for which this process was frozen is ignored."""

SILENT_SECONDS: Final = 4
ANSWER_SECONDS: Final = 10
"""How long the new connection waits for the server at first. A paused pooler holds its query."""

LOCKED_SECONDS: Final = 20
"""How long a statement outside a transaction waits for a lock. See ``timeouts`` for the others."""

VENDORS: Final = ("postgresql", "mysql")

_SLOWEST_RATE: Final = 100_000  # Characters per second.
_LOCKED: Final = f"A statement waited for a lock for over {LOCKED_SECONDS} s."
_NOT_RUNNING: Final = "There was no reply, and the server is not running the statement."
_UNREACHABLE: Final = "There was no reply, and a new connection gets none either."


class NoReply(OperationalError):
    """A call was interrupted at its deadline. Its connection must not be used again."""


@dataclass(eq=False)
class _Silence:
    """A time without traffic during one call to a driver.

    Attributes:
        ask_at: The number of ticks at which to ask the server next.
        since: When the call began.
        reason: Why the connection should be closed, once the server has been asked.
    """

    calls: int = 0
    traffic: bytes | None = None
    is_repeatable: bool = False
    ask_at: float = SILENT_SECONDS
    since: float = 0.0
    ticks: int = 0
    reason: str = ""

    @property
    def seconds(self) -> float:
        return time.monotonic() - self.since


class ConnectionWatch(DatabaseErrorWrapper):
    """Replaces a connection's ``wrap_database_errors``, which surrounds each call to its driver.

    Attributes:
        own: Whether the current calls are ours, and not the project's.
        allowance: Extra seconds for the current or next call.
        candidate: A connection that is being checked or reset, before Django gets it.
        after_call: Runs after each successful call, including those that fetch more rows.
    """

    def __init__(self, wrapper: Any) -> None:
        super().__init__(wrapper)
        self.django = wrapper
        self.own, self.allowance = False, 0
        self.candidate: Any = None
        self.after_call: Callable[[], None] | None = None
        self._depth = self._calls = 0
        self._is_repeatable, self._called_at = False, 0.0
        self._wait = _Silence()
        self._seen: Any = None
        self._closed: Any = None
        self._reason = ""

    @property
    def driver(self) -> Any:
        return self.django.connection if self.candidate is None else self.candidate

    def __enter__(self) -> None:
        if not self.own:
            return
        if (driver := self.django.connection) is not self._seen:
            self._seen = driver
            sessions.remember(driver)
        self._is_repeatable, self._called_at = is_repeatable(), time.monotonic()
        self._depth += 1
        self._calls += 1
        _monitor.waiting.add(self)
        if not _monitor.running:
            _monitor.start()

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        self._depth = max(0, self._depth - 1)  # The project's calls were not counted.
        self._calls += 1
        if not self._depth:
            _monitor.waiting.discard(self)
            self.allowance = 0
        if self._closed is not None and self._closed is self.driver:
            failover.expire(self.django)  # The idle connections are probably silent too.
            if isinstance(error, self.django.Database.Error):
                self.django.errors_occurred = True
                raise NoReply(self._reason) from error
        if kind is not None:
            super().__exit__(kind, error, traceback)
        elif self.after_call is not None:
            self.after_call()

    def is_usable(self) -> bool:
        check = type(self.django).is_usable
        if not self.django.autocommit:  # Closing the connection would lose the transaction.
            return bool(check(self.django))
        with repeatable(), own_calls(self.django), self:
            return bool(check(self.django))

    def get_new_connection(self, params: dict[str, Any]) -> Any:
        if self.own and is_repeatable():
            return sessions.connect_with_timeout(self.django, params, sessions.CONNECT_SECONDS)
        return type(self.django).get_new_connection(self.django, params)

    # Other threads call the remaining methods.

    def tick(self) -> None:
        """Count a tick of the current call, and close the connection if it is lost."""
        calls, driver, wait = self._calls, self.driver, self._wait
        if driver is None or not self._depth:
            return
        with sessions.socket_of(driver) as borrowed:
            traffic = sessions.traffic(borrowed)
            wait.ticks += 1
            if (wait.calls, wait.traffic) != (calls, traffic):
                ask_at = SILENT_SECONDS + self.allowance / TICK
                self._wait = _Silence(calls, traffic, self._is_repeatable, ask_at, self._called_at)
            elif wait.reason and calls == self._calls:
                self._closed, self._reason = driver, wait.reason
                borrowed.shutdown(socket.SHUT_RDWR)
                # A log handler may use the database, which must not block this thread.
                message = "Closed a connection to database %r. %s"
                _start_thread(logger.warning, message, self.django.alias, wait.reason)
            elif wait.ticks >= wait.ask_at:
                wait.ask_at = math.inf
                if not _start_thread(self._ask, wait, driver):
                    wait.ask_at = 0

    def _ask(self, wait: _Silence, driver: Any) -> None:
        try:
            wait.reason = self._find_reason(wait, driver)
        except Exception:  # This proves nothing about the call.
            logger.debug("Could not check on a slow statement.", exc_info=True)
        wait.ask_at = wait.ticks + SILENT_SECONDS

    def _find_reason(self, wait: _Silence, driver: Any) -> str:
        """Return the reason to close the connection, or ""."""
        try:
            with activity.inspect(self.django, max(ANSWER_SECONDS, wait.ticks) * TICK) as server:
                found = server.read()
                if server.is_pooled:
                    return _check_behind_pooler(server, wait)
                session_id = sessions.session_id(driver)
                return self._check_session(server, wait, session_id, found.get(session_id))
        except LoginFailed as error:
            if wait.is_repeatable and activity.is_unreachable(self.django.vendor, driver, error):
                return _UNREACHABLE
            raise

    def _check_session(
        self, server: Inspector, wait: _Silence, session_id: int, session: ServerSession | None
    ) -> str:
        if session is None:
            return _NOT_RUNNING
        silent_for, autocommit = wait.seconds, self.django.autocommit
        _sleep(TICK / 2)  # The reply may be on its way.
        if wait is not self._wait or wait.calls != self._calls:
            return ""
        match session.activity:
            case SessionActivity.LOCKED if autocommit and wait.ticks >= LOCKED_SECONDS:
                self._closed, self._reason = self.driver, _LOCKED
                server.cancel(session_id)
                return _LOCKED
            case SessionActivity.SENDING if wait.traffic is not None:
                return _NOT_RUNNING
            case SessionActivity.IDLE:
                # If it has been idle all along, the statement could still arrive.
                may_arrive = (session.seconds or 0) >= silent_for - 1
                if may_arrive and not (autocommit and wait.is_repeatable):
                    server.end(session_id)
                return _NOT_RUNNING
        return ""


def _check_behind_pooler(server: Inspector, wait: _Silence) -> str:
    """Look for any statement that may be the call's, now that the pooler has served a later one."""
    if not wait.is_repeatable:
        return ""  # It may be waiting in another instance of the pooler.
    _sleep(TICK)
    for session in server.read().values():
        is_busy = session.activity in (SessionActivity.RUNNING, SessionActivity.LOCKED)
        fits = session.seconds is None or TICK / 2 <= session.seconds <= wait.seconds + 1
        if is_busy and session.runs_our_sql and fits:
            return ""
    _sleep(TICK / 2)  # The reply may be on its way.
    return _NOT_RUNNING


def watch(connection: Any) -> ConnectionWatch:
    """Return the watch of a connection to a server, and install it the first time."""
    found = connection.wrap_database_errors
    if not isinstance(found, ConnectionWatch):
        found = connection.wrap_database_errors = ConnectionWatch(connection)
        vars(connection).setdefault("is_usable", found.is_usable)
        if not connection.settings_dict["OPTIONS"].get("pool"):
            vars(connection).setdefault("get_new_connection", found.get_new_connection)
    return found


def watch_health_checks(connection: Any, after_call: Callable[[], None] | None = None) -> None:
    """Give the health checks of a connection a deadline, so that no job gets a silent one."""
    if connection.vendor in VENDORS:
        found = watch(connection)
        found.after_call = after_call or found.after_call


@contextmanager
def own_calls(connection: Any) -> Iterator[None]:
    """Give the block's calls on a connection a deadline."""
    if connection.vendor not in VENDORS:
        yield
        return
    found = watch(connection)
    before, found.own = found.own, True
    try:
        yield
    finally:
        found.own = before


@contextmanager
def checking(connection: Any, driver: Any) -> Iterator[None]:
    """Give a deadline to the block's calls on a driver's connection that Django may not have."""
    found = watch(connection)
    found.candidate = driver
    try:
        with repeatable(), own_calls(connection), found:
            yield
    finally:
        found.candidate = None


def allow_for(connection: Any, characters: int) -> None:
    """Extend the deadline of a large statement, which a proxy may buffer and pass on slowly."""
    if characters > _SLOWEST_RATE and connection.vendor in VENDORS:
        watch(connection).allowance = characters // _SLOWEST_RATE


class _DeadlineThread:
    """Runs a thread while any of our calls is in progress."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.waiting: set[ConnectionWatch] = set()
        self.running = False
        self._lock = threading.RLock()

    def start(self) -> None:
        with self._lock:
            self.running = self.running or _start_thread(self._run)

    def _run(self) -> None:
        while True:
            _sleep(TICK)
            with self._lock:
                self.running = False  # A call that begins from now on waits for the lock.
                if not (watches := self.waiting.copy()):
                    return
                self.running = True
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
