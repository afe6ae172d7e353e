"""The liteworks API, so that programs written for it only need to change their import."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import wraps
from typing import Any, ParamSpec, TypeVar

from vtrr_django import client
from vtrr_django.domain.http.protocol import with_unix_times
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.retry import RetryPolicy
from vtrr_django.domain.values import MAX_DELAY, check_seconds
from vtrr_django.exceptions import ConfigurationError, Discard, Snooze
from vtrr_django.liteworks.files import check_data_dir
from vtrr_django.liteworks.queues import FileQueue
from vtrr_django.liteworks.server import Server, check_retention
from vtrr_django.worker.worker import Worker

__all__ = ["Discard", "Liteworks", "RetryPolicy", "Snooze", "Worker", "serve"]

P = ParamSpec("P")
T = TypeVar("T")


def _in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _allow_in_async(method: Callable[P, T]) -> Callable[P, T]:
    """Let async code make a blocking call. Django forbids queries in an event loop's thread."""

    @wraps(method)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        if not _in_event_loop():
            return method(*args, **kwargs)
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(method, *args, **kwargs).result()

    return wrapper


class Liteworks(client.Liteworks):
    """A queue in a local file or on a server. It doesn't need a Django project.

    Args:
        data_dir: The directory of the queue's file. If None, use the server at ``base_url``.
        queue: The queue's name.
        base_url: The server's URL. It is ignored if there is a ``data_dir``.
        visibility_timeout: The lease length in seconds. Workers renew leases while jobs run.
        secret: The secret of the server at ``base_url``, or of the one that :meth:`serve` starts.
        completed_retention: The number of completed jobs to keep in a local file. None keeps all.
    """

    def __init__(  # noqa: PLR0917
        self,
        data_dir: str | os.PathLike[str] | None = None,
        queue: str = "default",
        base_url: str = "http://localhost:8000",
        visibility_timeout: float | timedelta = 30.0,
        secret: str | None = None,
        completed_retention: int | None = 1000,
    ) -> None:
        self._data_dir = None if data_dir is None else check_data_dir(data_dir)
        self._secret = secret
        if self._data_dir is None:
            super().__init__(queue, base_url, secret, visibility_timeout, completed_retention)
        else:
            config = QueueConfig(
                lease_seconds=check_seconds(visibility_timeout, "visibility_timeout", 1, MAX_DELAY),
                completed_retention=check_retention(completed_retention),
            )
            self.queue = FileQueue(self._data_dir, queue, config)

    publish = _allow_in_async(client.Liteworks.publish)
    publish_many = _allow_in_async(client.Liteworks.publish_many)
    worker = _allow_in_async(client.Liteworks.worker)

    @_allow_in_async
    def stats(self) -> dict[str, Any]:
        """Return the queue's counts and recent jobs, with timestamps in Unix time."""
        return with_unix_times(super().stats())

    async def astats(self) -> dict[str, Any]:
        """Asynchronous version of :meth:`stats`."""
        return with_unix_times(await super().astats())

    def serve(self, port: int = 8000, host: str = "") -> None:
        """Serve all queues in ``data_dir``. See :func:`serve`."""
        if self._data_dir is None:
            raise ConfigurationError("serve() requires local files. Pass data_dir to Liteworks().")
        serve(self._data_dir, host, port, self._secret, self.queue.config.completed_retention)


def serve(
    data_dir: str | os.PathLike[str],
    host: str = "",
    port: int = 8000,
    secret: str | None = None,
    completed_retention: int | None = 1000,
) -> None:
    """Serve the HTTP API and the dashboard until Ctrl-C or the end of the program.

    You can call this from any thread.

    Args:
        data_dir: The directory of the queue files, which are created on first use.
        host: The address to listen on. The default is all IPv4 addresses.
        port: The port to listen on. Use 0 to pick a free port and print it.
        secret: The secret that clients need. Without one, the server listens on loopback only.
        completed_retention: The number of completed jobs to keep per queue. None keeps all.

    Raises:
        VTRRError: An argument is invalid, or the server could not start.
    """
    Server(data_dir, host, port, secret, completed_retention).run_in_child()
