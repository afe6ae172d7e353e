"""Remember that a queue's Redis has failed, so that further enqueues don't wait for it.

After a failure, each call first checks Redis in a thread. If Redis is back, or refuses the
connection, the answer arrives at once. If it hangs, only that thread waits for the timeout.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final, TypeVar
from weakref import WeakKeyDictionary

from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable, VTRRError

T = TypeVar("T")

logger = logging.getLogger("vtrr_django.queue")

CHECK_SECONDS: Final = 0.1
"""How long calls wait for a check of Redis."""

BRIEF_SECONDS: Final = 0.5
"""How long :func:`call_briefly` waits."""

FULL: Final = 0.99
"""If Redis uses this part of its memory after a failure, it counts as full until it has room."""

NO_ROOM: Final = 0.95
"""From this memory use, no unsent jobs are sent."""

NEARLY_FULL: Final = 0.8
"""From this memory use, only a few are sent at a time."""

LOG_INTERVAL: Final = 10.0


@dataclass
class _State:
    """What this process knows about a Redis. ``problem`` is "" if it accepts jobs."""

    problem: str = ""
    is_full: bool = False
    check: threading.Thread | None = None
    checked_at: float = 0.0
    next_log: float = 0.0


_states: WeakKeyDictionary[Engine, _State] = WeakKeyDictionary()


def _state_of(engine: Engine) -> _State:
    return _states.get(engine) or _states.setdefault(engine, _State())


@contextmanager
def guard(engine: Engine, *, writes: bool = False) -> Iterator[None]:
    """Wrap calls to Redis. Raise StoreUnavailable at once if they are known to fail."""
    state = _state_of(engine)
    if state.problem:
        _wait_for_check(engine, state, CHECK_SECONDS)
    if (problem := state.problem) and (writes or not state.is_full):
        raise StoreUnavailable(problem)
    try:
        yield
    except StoreUnavailable as error:
        state.problem, state.is_full = str(error), False
        raise


def call_briefly(engine: Engine, read: Callable[[], T]) -> T:
    """Call ``read``, which only uses Redis, but don't wait for its timeout."""
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(read())
        except BaseException as error:  # noqa: BLE001 - the caller raises it
            result.set_exception(error)

    try:
        threading.Thread(target=run, name=f"vtrr-read-{engine.name}", daemon=True).start()
    except RuntimeError:  # Python is exiting.
        return read()
    try:
        return result.result(BRIEF_SECONDS)
    except TimeoutError:
        raise StoreUnavailable(f"Redis is not answering for queue {engine.name!r}.") from None


def unless_down(engine: Engine, follow_up: Callable[[], object]) -> None:
    """Call ``follow_up``. With ``RELIABLE_ENQUEUE``, leave it to maintenance in an outage."""
    if not engine.config.reliable_enqueue:
        follow_up()
        return
    with suppress(StoreUnavailable), guard(engine):
        follow_up()


def is_full(engine: Engine) -> bool:
    """Return whether the last check found that Redis can be read, but has no room."""
    return _state_of(engine).is_full


def memory_use(engine: Engine) -> float:
    """Like ``Engine.memory_use()``, but a Redis that can evict a cache's keys has some room."""
    used = engine.memory_use()
    return NEARLY_FULL if NO_ROOM <= used < 1 and engine.evicts_keys() else used


def log_unsent(engine: Engine, error: Exception) -> None:
    """Log that jobs were left in the database, but not for every call."""
    message = "Queue %s did not accept new jobs (%s). They are saved, and will be sent later."
    _log_rarely(engine, message, error)


def log_unrecorded(engine: Engine, error: Exception) -> None:
    """Log that jobs are only in Redis, but not for every call."""
    message = "New jobs of queue %s are only in Redis until maintenance can save them. Error: %s"
    _log_rarely(engine, message, error)


def _log_rarely(engine: Engine, message: str, error: Exception) -> None:
    state = _state_of(engine)
    if (now := time.monotonic()) >= state.next_log:
        state.next_log = now + LOG_INTERVAL
        logger.warning(message, engine.name, error, extra={"queue": engine.name})


def _wait_for_check(engine: Engine, state: _State, seconds: float) -> None:
    check = state.check
    if check is None or not check.is_alive():
        name = f"vtrr-availability-{engine.name}"
        check = threading.Thread(target=_check, args=[engine, state], name=name, daemon=True)
        state.checked_at = time.monotonic()
        with suppress(RuntimeError):  # Python is exiting, so the jobs stay unsent.
            check.start()
            state.check = check
    if check.is_alive():
        check.join(max(0.0, state.checked_at + seconds - time.monotonic()))


def _check(engine: Engine, state: _State) -> None:
    try:
        problem = engine.replication_problem()
        is_full = not problem and memory_use(engine) >= (NO_ROOM if state.is_full else FULL)
    except VTRRError as error:
        problem, is_full = str(error), False
    if is_full:
        problem = f"Redis has no room for the jobs of queue {engine.name!r}."
    state.problem, state.is_full = problem, is_full
