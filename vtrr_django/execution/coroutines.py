"""Run async tasks, and interrupt a thread or its coroutine at a soft time limit or a stop.

``async_to_sync`` runs a coroutine in another thread while the job's thread waits and serves its
``sync_to_async`` calls. An exception in the waiting thread would leave the coroutine running. The
coroutine is therefore cancelled, and the cancellation is converted to the exception, as in
:func:`asyncio.timeout`.
"""

from __future__ import annotations

import asyncio
import concurrent.futures.thread
import ctypes
import gc
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Container
from contextlib import AbstractContextManager, suppress
from operator import itemgetter
from typing import Any, NoReturn, cast

from asgiref.sync import AsyncToSync, async_to_sync, markcoroutinefunction

from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.forks import at_fork, fork_safe_lock
from vtrr_django.domain.job import LeasedJob
from vtrr_django.exceptions import JobStopped
from vtrr_django.execution.interruptions import Interruption, is_entering_block

JUMPS = 10
"""Iterations of an empty loop that lets Python deliver a pending exception. One would do."""

# Subscripting creates a private function object, so these argtypes don't affect other callers.
_set_async_exc = ctypes.pythonapi["PyThreadState_SetAsyncExc"]
_set_async_exc.argtypes = (ctypes.c_ulong, ctypes.py_object)
_set_async_exc.restype = ctypes.c_int


class _Stopped(JobStopped, asyncio.CancelledError):
    """Raised at an ``await``. Libraries clean up after it as they do after any cancellation."""


class Abandoned(BaseException):
    """Raised in a thread that no longer waits for its coroutine, because the loop has hung."""


class _Stoppable:
    """Wraps a coroutine, so that it gets ``convert(error)`` when asyncio raises ``error`` in it."""

    def __init__(self, awaitable: Any, convert: Callable[[Any], Any]) -> None:
        steps = awaitable.__await__()
        self.send, self.close = steps.send, steps.close
        self.throw = lambda error, *details: steps.throw(convert(error))

    def __await__(self) -> Any:
        return self

    def __next__(self) -> Any:
        return self.send(None)


class _Coroutine:
    """A coroutine that can be interrupted at any time, even before its loop starts."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[Any] | None = None
        self._exception: type[BaseException] | None = None
        self._cancelled = self._ended = self._stopping = self._is_abandoned = False
        self._executor: Any = None
        self.job = CURRENT_JOB.get()

    @markcoroutinefunction
    def start(self, *call: Any) -> Awaitable[object]:
        """Return the coroutine. ``async_to_sync`` calls this in the thread that will wait."""
        self._executor = AsyncToSync.executors.current
        return self.run(*call)

    async def run(
        self, function: Callable[..., Awaitable[object]], args: Any, kwargs: Any
    ) -> object:
        if self._is_abandoned:
            return None
        _skip_join_at_exit()
        self._task = asyncio.current_task()
        self._loop = asyncio.get_running_loop()
        if self._exception is not None:  # It was interrupted before the loop started.
            # Cancelling immediately would also cancel a task that finishes without awaiting.
            self._loop.call_soon(self._cancel)
        try:
            return await _Stoppable(function(*args, **kwargs), self._convert)
        except _Stopped as error:
            raise JobStopped from error
        except asyncio.CancelledError as error:
            if self._cancelled and self._exception is not None:
                raise self._exception from error
            raise
        finally:
            self._ended = True

    def interrupt(self, exception: type[BaseException]) -> None:
        """Cancel the coroutine. This is safe in any thread and in a signal handler."""
        self._exception = exception
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed: the coroutine has ended
                self._loop.call_soon_threadsafe(self._cancel)

    def stop(self) -> None:
        """Raise ``JobStopped`` at the coroutine's next ``await``. This is safe in any thread."""
        with suppress(RuntimeError):  # the loop is closed: the coroutine has ended
            cast("asyncio.AbstractEventLoop", self._loop).call_soon_threadsafe(self._stop)

    def abandon(self) -> None:
        """Raise ``Abandoned`` in the waiting thread, once it has served its pending calls."""
        if self._executor is None or self._is_abandoned or self._ended:
            return
        self._is_abandoned, has_callback = True, threading.Event()

        def leave(future: object) -> NoReturn:  # Unlike a call, a callback can raise there.
            self._executor._broken = True  # No thread will serve later calls.
            raise Abandoned

        with suppress(RuntimeError):  # The coroutine has ended meanwhile.
            self._executor.submit(has_callback.wait).add_done_callback(leave)
        has_callback.set()

    def _stop(self) -> None:
        if self._task is not None and not (self._cancelled or self._ended):
            self._stopping = self._task.cancel()

    def _convert(self, error: BaseException) -> BaseException:
        if not (self._stopping and self._task and isinstance(error, asyncio.CancelledError)):
            return error
        self._stopping = False
        return error if self._task.uncancel() else _Stopped()

    def _cancel(self) -> None:
        if self._task is not None and not (self._cancelled or self._ended):
            self._cancelled = True
            self._task.cancel()


class _CoroutineState:
    """The coroutines that a thread is waiting for. Eager Celery jobs can nest them.

    There is no lock, because an asynchronous exception could leave it locked.
    """

    def __init__(self) -> None:
        self.stack: list[_Coroutine] = []
        self.being_interrupted = False

    def deliver_pending_exception(self) -> None:
        """Let Python raise an exception that another thread has sent to this one, if any."""
        while self.being_interrupted:
            time.sleep(0)
        for _ in range(JUMPS):
            pass


_threads: dict[int, _CoroutineState] = {}
_interrupting = fork_safe_lock()
"""Only the worker's own threads take this lock, and they are never interrupted."""


def run_in(
    scope: AbstractContextManager[object],
    function: Callable[..., Awaitable[object]],
    /,
    *args: Any,
    **kwargs: Any,
) -> object:
    """Run a coroutine function and return its result.

    It gets a new event loop, unless ``scope`` selects one. The scope is never interrupted.
    """
    thread, coroutine = _threads.setdefault(threading.get_ident(), _CoroutineState()), _Coroutine()
    try:
        thread.stack.append(coroutine)  # Interrupts now go to the coroutine.
        thread.deliver_pending_exception()
        with scope:
            return async_to_sync(coroutine.start)(function, args, kwargs)
    except BaseException:
        # If a signal handler interrupted this thread, the coroutine must not keep running.
        coroutine.interrupt(asyncio.CancelledError)
        raise
    finally:
        if coroutine in thread.stack:
            thread.stack.remove(coroutine)


def running_jobs() -> list[tuple[LeasedJob, Callable[[], None]]]:
    """Return each job that has a running coroutine, and the function that stops it."""
    running = [one for thread in _threads.copy().values() for one in thread.stack[:]]
    return [(one.job, one.stop) for one in running if one.job is not None and one._loop is not None]


def abandon(tokens: Container[str]) -> None:
    """Make the threads of these jobs stop waiting for their coroutines, which are cancelled."""
    for thread in _threads.copy().values():
        for coroutine in thread.stack[:]:
            if coroutine.job is not None and coroutine.job.token in tokens:
                coroutine.abandon()


def depth() -> int:
    """Return the number of nested coroutines that this thread is waiting for."""
    thread = _threads.get(threading.get_ident())
    return 0 if thread is None else len(thread.stack)


def interrupt(interruption: Interruption, outer: int = 0) -> bool:
    """Raise an exception in another thread, or in the coroutine that it is waiting for.

    ``outer`` is the number of coroutines that the thread was waiting for when the job started.
    Return False if raising isn't safe now.
    """
    thread = _threads.setdefault(interruption.thread, _CoroutineState())
    with _interrupting:
        thread.being_interrupted = True
        try:
            is_cancelled = _interrupt_coroutine(thread, interruption.exception, outer)
            return is_cancelled or _raise_in(interruption)
        finally:
            thread.being_interrupted = False


def _raise_in(interruption: Interruption) -> bool:
    ident, checked = interruption.thread, None
    argument = ctypes.py_object(interruption.exception)
    if pause_gc := sys.version_info < (3, 12) and gc.isenabled():
        gc.disable()  # A collection inside _current_frames() can deadlock (CPython gh-106883).
    try:
        # Python switches threads only at a call or a backward jump. There is none between this
        # loop reading the frame and the exception being set, so the thread cannot have moved.
        for frame in map(itemgetter(ident), iter(sys._current_frames, None)):
            position = frame, frame.f_lasti
            if position == checked:
                return bool(_set_async_exc(ident, argument))
            if not interruption.can_raise(frame) or is_entering_block(*position):
                break
            checked = position
        return False
    finally:
        if pause_gc:
            gc.enable()


def interrupt_own(exception: type[BaseException]) -> bool:
    """Interrupt this thread's coroutine. Return False if there is none."""
    thread = _threads.get(threading.get_ident())
    return thread is not None and _interrupt_coroutine(thread, exception, 0)


def _interrupt_coroutine(
    thread: _CoroutineState, exception: type[BaseException], outer: int
) -> bool:
    selected = thread.stack[outer : outer + 1]  # Slicing is atomic.
    for coroutine in selected:
        coroutine.interrupt(exception)
    return bool(selected)


def _skip_join_at_exit() -> None:
    """Keep a hung coroutine from blocking the worker's exit.

    Python joins the threads of a ``ThreadPoolExecutor`` at exit, even if they are daemon threads.
    """
    thread, executors = threading.current_thread(), concurrent.futures.thread
    if thread.daemon:
        # The executor holds this lock until it has registered the thread. Both attributes are
        # private, so a Python release may lack them.
        with suppress(AttributeError), executors._global_shutdown_lock:
            registered: Any = executors._threads_queues
            registered.pop(thread, None)


at_fork(after_in_child=_threads.clear)
