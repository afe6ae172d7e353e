"""Close database connections that have gone silent, so that the threads waiting on them continue.

The drivers wait for a reply forever, and TCP keepalive only reaches as far as a proxy. A fixed
deadline would also end statements that are only slow. Instead, after ``SILENT_SECONDS`` without
traffic, a thread asks the server over a new connection whether it is working on the statement.

The project's own queries are left alone, unless one of our connections to the same database has
been lost since theirs was opened, and the server confirms that they are not running.
"""

from __future__ import annotations

import logging
import mmap
import socket
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final

from django.db.utils import DatabaseErrorWrapper, OperationalError

from vtrr_django.db import failover, sessions
from vtrr_django.db.sessions import Activity
from vtrr_django.domain.forks import at_fork

logger = logging.getLogger("vtrr_django.queue")

TICK = 1.0
"""Waits are counted in ticks, so that the time for which this process was frozen is ignored."""

SILENT_SECONDS: Final = 4
UNREACHABLE_SECONDS: Final = 10
"""The deadline if the server cannot be asked either."""

LOCKED_SECONDS: Final = 20
"""How long a statement outside a transaction waits for a lock. See ``timeouts`` for the others."""

VENDORS: Final = ("postgresql", "mysql")

_SLOWEST_RATE: Final = 100_000  # Characters per second.
_LOCKED: Final = f"A statement waited for a lock for over {LOCKED_SECONDS} s."

_silences = memoryview(mmap.mmap(-1, mmap.PAGESIZE)).cast("d")
"""When a connection to each database was last found silent, by a hash of its alias.

Forks share this, because a process in Celery's pool may have no connection except its task's.
"""


class NoReply(OperationalError):
    """A call was interrupted at its deadline. Its connection must not be used again."""


@dataclass(eq=False)
class _Wait:
    """A time without traffic. ``unconfirmed`` counts the ticks since the server showed activity."""

    progress: object = None
    since: float = field(default_factory=time.monotonic)
    ticks: int = 0
    unconfirmed: int = 0
    asking: bool = False
    answer: Activity | None = None


class Watch(DatabaseErrorWrapper):
    """Replaces a connection's ``wrap_database_errors``, which surrounds each call to its driver.

    Attributes:
        own: Whether the current calls are ours, and not the project's.
        runs_jobs: Whether the project's calls may get a deadline from another process's finding.
        allowance: Extra seconds for the current or next call.
        candidate: A pool's connection that is being checked, before Django gets it.
    """

    def __init__(self, wrapper: Any) -> None:
        super().__init__(wrapper)
        self.django = wrapper
        self.own, self.may_ask, self.allowance = False, True, 0
        self.runs_jobs = False
        self.candidate: Any = None
        self._slot = zlib.crc32(wrapper.alias.encode()) % len(_silences)
        self._depth = self._calls = 0
        self._connected_at = time.monotonic()
        self._wait = _Wait()
        self._seen: Any = None
        self._closed: Any = None
        self._reason = ""

    @property
    def driver(self) -> Any:
        return self.django.connection if self.candidate is None else self.candidate

    @property
    def has_deadline(self) -> bool:
        lost_at = max(failover.last_expiry(self.django.alias), _silences[self._slot])
        return self.own or lost_at > self._connected_at

    def __enter__(self) -> None:
        if (driver := self.django.connection) is not self._seen:
            self._seen, self._connected_at = driver, time.monotonic()
            sessions.remember(driver)
        self._depth += 1
        self._calls += 1
        _monitor.waiting.add(self)
        if not _monitor.running and (self.runs_jobs or self.has_deadline):
            _monitor.start()

    def __exit__(self, kind: Any, error: Any, traceback: Any) -> None:
        self._depth -= 1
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

    def is_usable(self) -> bool:
        with own_calls(self.django), self:
            return bool(type(self.django).is_usable(self.django))

    def get_new_connection(self, params: dict[str, Any]) -> Any:
        if self.own or failover.last_expiry(self.django.alias):
            return sessions.connect_with_timeout(self.django, params)
        return type(self.django).get_new_connection(self.django, params)

    # Other threads call the remaining methods.

    def tick(self) -> None:
        """Count a tick of the current call, and close the connection if it is past its deadline."""
        calls, driver = self._calls, self.driver
        if driver is None or not self._depth or not self.has_deadline:
            return
        with sessions.socket_of(driver) as borrowed:
            traffic = sessions.traffic(borrowed)
            if self._wait.progress != (calls, traffic):
                self._wait = _Wait((calls, traffic), unconfirmed=-round(self.allowance / TICK))
            elif (reason := self._check(driver, traffic is not None)) and calls == self._calls:
                self._closed, self._reason = driver, reason
                _silences[self._slot] = time.monotonic()
                if not self.django.autocommit and self.may_ask:  # It may have no idle timeout.
                    _start_thread(self._end_session, sessions.session_id(driver))
                borrowed.shutdown(socket.SHUT_RDWR)
                # A log handler may use the database, and need this thread to interrupt it.
                message = "Closed a connection to database %r. %s"
                _start_thread(logger.warning, message, self.django.alias, reason)

    def _check(self, driver: Any, sees_traffic: bool) -> str:
        """Return the reason to close the connection, or ""."""
        wait = self._wait
        wait.ticks += 1
        wait.unconfirmed += 1
        silent = f"There was no reply for {wait.ticks * TICK:g} s"
        if (answer := wait.answer) is not None:
            wait.answer = None
            if answer is Activity.NOTHING or (answer is Activity.SENDING and sees_traffic):
                return f"{silent}, and the server is not running the statement."
            if answer is Activity.LOCKED:
                return _LOCKED
            wait.unconfirmed = 0
        elif self.own and wait.unconfirmed >= UNREACHABLE_SECONDS:
            return f"{silent}, and a new connection doesn't work either."
        elif wait.unconfirmed >= SILENT_SECONDS and self.may_ask and not wait.asking:
            wait.asking = _start_thread(self._ask, wait, driver, sessions.session_id(driver))
        return ""

    def _another_connection(self) -> Any:
        other = watch(sessions.copy_without_pool(self.django))
        other.own, other.may_ask = True, False
        return other.django

    def _end_session(self, session: int) -> None:
        """Keep a job's next attempt from waiting for the locks of its previous one."""
        try:
            sessions.end_abandoned(self._another_connection(), session, TICK)
        except Exception:
            logger.debug("Could not end abandoned database session %s.", session, exc_info=True)

    def _ask(self, wait: _Wait, driver: Any, session: int) -> None:
        calls = self._calls
        try:
            other = self._another_connection()
            answer = sessions.read_activity(other, session, time.monotonic() - wait.since)
            _sleep(TICK / 2)  # The reply may be on its way.
            may_wait = wait.ticks < LOCKED_SECONDS or not (self.own and self.django.autocommit)
            if answer is Activity.LOCKED and (may_wait or calls != self._calls):
                answer = Activity.RUNNING
            elif answer is Activity.LOCKED:
                self._closed, self._reason = driver, _LOCKED
                sessions.cancel(other, driver)
            wait.answer = answer
        except Exception:
            logger.debug("Could not check on a slow statement.", exc_info=True)
            _sleep(TICK)
        wait.asking = False


def watch(connection: Any) -> Watch:
    """Return the watch of a connection to a server, and install it the first time."""
    found = connection.wrap_database_errors
    if not isinstance(found, Watch):
        found = connection.wrap_database_errors = Watch(connection)
        vars(connection).setdefault("is_usable", found.is_usable)
        if not connection.settings_dict["OPTIONS"].get("pool"):
            vars(connection).setdefault("get_new_connection", found.get_new_connection)
    return found


def watch_jobs(connection: Any) -> None:
    """Watch the queries of the jobs that use a connection."""
    if connection.vendor in VENDORS:
        watch(connection).runs_jobs = True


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


def allow_for(connection: Any, characters: int) -> None:
    """Extend the deadline of a large statement, which a proxy may buffer and pass on slowly."""
    if characters > _SLOWEST_RATE and connection.vendor in VENDORS:
        watch(connection).allowance = characters // _SLOWEST_RATE


class _Monitor:
    """Runs a thread while any call that has or may get a deadline is in progress."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.waiting: set[Watch] = set()
        self.running = False
        self._lock = threading.RLock()

    def start(self) -> None:
        with self._lock:
            self.running = self.running or _start_thread(self._run)

    def _watched(self) -> list[Watch]:
        return [one for one in self.waiting.copy() if one.runs_jobs or one.has_deadline]

    def _run(self) -> None:
        while True:
            _sleep(TICK)
            with self._lock:
                self.running = False  # A call that begins from now on waits for the lock.
                if not (watches := self._watched()):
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


_monitor = _Monitor()
at_fork(after_in_child=_monitor.reset)
