"""Give an async job its own threads, and close the connections that it opens in them.

``sync_to_async(thread_sensitive=False)`` and ``asyncio.to_thread()`` use the loop's default
executor. Each job has its own, even on the shared loop, and its threads end with the job.
"""

from __future__ import annotations

import asyncio
import dis
import inspect
import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, lru_cache
from types import CodeType
from typing import Any, Final, TypeVar

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from vtrr_django.db.sqlite_greenlets import is_green
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.execution import coroutines, shared_loop
from vtrr_django.execution.connections.hooks import clean_up, in_worker_job
from vtrr_django.execution.connections.multitenant import tenant_in_coroutines, with_current_tenant
from vtrr_django.execution.connections.pools import queue_for_pools, return_pooled_connections
from vtrr_django.execution.leftover_tasks import end_leftovers

T = TypeVar("T")

_LOOP_NAMES: Final = frozenset({"asyncio", "create_task", "ensure_future", "get_running_loop"})


class _AsyncJobState(threading.local):
    opened: set[BaseDatabaseWrapper] | None = None


_thread = _AsyncJobState()
_job_executor: ContextVar[_JobExecutor | None] = ContextVar("vtrr_job_executor", default=None)
"""The current job's executor, if the job runs on the shared loop."""


def _record(connection: BaseDatabaseWrapper, **_: Any) -> None:
    if _thread.opened is not None:
        _thread.opened.add(connection)
    elif shared_loop.is_current_thread() and (executor := _job_executor.get()) is not None:
        executor.opened.add(connection)  # DJANGO_ALLOW_ASYNC_UNSAFE allows queries in this thread.


connection_created.connect(_record)


class _JobExecutor(ThreadPoolExecutor):
    """One job's threads. Shutting it down closes their connections."""

    def __init__(self) -> None:
        super().__init__(thread_name_prefix="asyncio")
        self.opened: set[BaseDatabaseWrapper] = set()
        self.has_job_ended = False
        self._job = CURRENT_JOB.get()

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        def call() -> T:
            _thread.opened = self.opened
            queue_for_pools(self._job)
            try:
                return fn(*args, **kwargs)
            finally:
                return_pooled_connections()  # There may be more threads than connections.

        return super().submit(with_current_tenant(call))

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        super().shutdown(wait, cancel_futures=cancel_futures)
        while wait and self.opened:
            connection = self.opened.pop()
            connection.inc_thread_sharing()
            clean_up(connection)
            connection.close()


class _SharedLoopExecutor(ThreadPoolExecutor):
    """Passes each call to its job's executor, so that no job can occupy the others' threads."""

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        if (executor := _job_executor.get()) is not None and not executor.has_job_ended:
            return executor.submit(fn, *args, **kwargs)

        def call() -> T:  # A client's background task can outlive the job that started it.
            try:
                return fn(*args, **kwargs)
            finally:
                connections.close_all()

        return super().submit(call)


@cache
def _install_executor(loop: asyncio.AbstractEventLoop) -> None:
    loop.set_default_executor(_SharedLoopExecutor(thread_name_prefix="asyncio"))


def _should_share(function: Callable[..., Awaitable[object]]) -> bool:
    return (
        _may_use_loop(getattr(function, "__code__", None))  # Otherwise it could only block it.
        and not is_green()  # Django would refuse the queries of every greenlet while it runs.
        and _job_executor.get() is None  # The job that has called this one may be blocking it.
        and not shared_loop.caller_has_loop()  # An eager job uses the clients of the async views.
    )


@lru_cache(maxsize=1024)
def _may_use_loop(code: CodeType | None) -> bool:
    """Return False for an ``async def`` function that neither awaits nor starts a task."""
    if code is None or not code.co_flags & inspect.CO_COROUTINE:
        return True
    awaits = any(one.opname == "YIELD_VALUE" for one in dis.get_instructions(code))
    return awaits or not _LOOP_NAMES.isdisjoint(code.co_names)


def run_on_shared_loop(
    function: Callable[..., Awaitable[object]], /, *args: Any, **kwargs: Any
) -> object:
    """Run an async task on the process's event loop if it should, and return its result."""
    if not _should_share(function):
        return run_on_own_loop(function, *args, **kwargs)
    executor = _JobExecutor()

    @contextmanager
    def scope() -> Iterator[None]:
        with tenant_in_coroutines(), shared_loop.selected(), executor:
            yield

    async def run() -> object:
        _install_executor(asyncio.get_running_loop())
        token = in_worker_job.set(False)  # A task that this one calls runs in the same loop.
        executor_token = _job_executor.set(executor)
        try:
            return await function(*args, **kwargs)
        except BaseException as error:
            if not isinstance(error, GeneratorExit):  # A coroutine that is closed cannot await.
                await end_leftovers(error, asyncio.current_task())
            raise
        finally:
            executor.has_job_ended = True
            _job_executor.reset(executor_token)
            in_worker_job.reset(token)

    return coroutines.run_in(scope(), run)


def run_on_own_loop(
    function: Callable[..., Awaitable[object]], /, *args: Any, **kwargs: Any
) -> object:
    """Run an async task on a new event loop, and return its result."""
    return coroutines.run_in(
        tenant_in_coroutines(), _closing_connections(function), *args, **kwargs
    )


def _closing_connections(function: Callable[..., Awaitable[T]]) -> Callable[..., Awaitable[T]]:
    """Wrap an async task. Outside a worker, the loop may be the caller's and is left alone."""

    async def run(*args: Any, **kwargs: Any) -> T:
        if not in_worker_job.get():
            return await function(*args, **kwargs)
        executor = _JobExecutor()
        asyncio.get_running_loop().set_default_executor(executor)
        _thread.opened = executor.opened  # DJANGO_ALLOW_ASYNC_UNSAFE allows queries in this thread.
        token = in_worker_job.set(False)  # A task that this one calls runs in the same loop.
        try:
            return await function(*args, **kwargs)
        finally:
            in_worker_job.reset(token)

    return run
