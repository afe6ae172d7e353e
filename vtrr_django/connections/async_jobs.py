"""Close the connections that an async job opens outside its worker thread.

Each async job has a new event loop. ``sync_to_async(thread_sensitive=False)`` and
``asyncio.to_thread()`` use the threads of that loop's default executor, which end with the job.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from vtrr_django.connections.hooks import clean_up, in_worker_job
from vtrr_django.connections.pools import queue_for_pools, return_pooled_connections

T = TypeVar("T")


class _AsyncJobState(threading.local):
    opened: set[BaseDatabaseWrapper] | None = None


_thread = _AsyncJobState()


def _record(connection: BaseDatabaseWrapper, **_: Any) -> None:
    if _thread.opened is not None:
        _thread.opened.add(connection)


connection_created.connect(_record)


class _JobExecutor(ThreadPoolExecutor):
    """The default executor of a job's loop. ``asyncio.run()`` shuts it down after the job."""

    def __init__(self) -> None:
        super().__init__(thread_name_prefix="asyncio")
        self.opened: set[BaseDatabaseWrapper] = set()

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        def call() -> T:
            _thread.opened = self.opened
            queue_for_pools()
            try:
                return fn(*args, **kwargs)
            finally:
                return_pooled_connections()  # There may be more threads than connections.

        return super().submit(call)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        super().shutdown(wait, cancel_futures=cancel_futures)
        while wait and self.opened:
            connection = self.opened.pop()
            connection.inc_thread_sharing()
            clean_up(connection)
            connection.close()


def closing_connections(function: Callable[..., Awaitable[T]]) -> Callable[..., Awaitable[T]]:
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
