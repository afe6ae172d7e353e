"""Manage httpx clients: one that all threads share, and one for each event loop."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import AsyncGenerator
from typing import Any, TypeVar

import httpx

from vtrr_django.client.environment import Environment, resolve
from vtrr_django.client.hooks import adapt_hooks
from vtrr_django.domain.forks import at_fork
from vtrr_django.exceptions import ConfigurationError

T = TypeVar("T", httpx.Client, httpx.AsyncClient)

_Client = tuple[httpx.Client, "weakref.finalize[Any, Connections]"]
_LoopClient = tuple[httpx.AsyncClient, AsyncGenerator[None, None]]

_lock = threading.RLock()
"""Held while a client is created or removed. It is reentrant because a signal handler may fork.

Forks wait for it. Creating a client takes import and SSL locks, which would stay locked in a child.
"""

_instances: weakref.WeakSet[Connections] = weakref.WeakSet()


class Connections:
    """Creates clients on first use. It is thread-safe and fork-safe.

    Attributes:
        environment: The settings in use. It is empty until the first client is created.
        supports_async: Whether all transports in the options can be used by an async client.
    """

    def __init__(self, base_url: str, options: dict[str, Any]) -> None:
        self._base_url = base_url
        self._options = options
        self.environment = Environment({})
        self.supports_async = _transport_without("handle_async_request", options) is None
        self._sync: _Client | None = None
        self._async: dict[asyncio.AbstractEventLoop, _LoopClient] = {}
        self._inherited: list[object] = []
        _instances.add(self)

    def sync_client(self) -> httpx.Client:
        entry = self._sync
        if entry is not None:
            return entry[0]
        with _lock:
            if self._sync is None:
                _check_sync_support(self._options)
                client = self._create(httpx.Client)
                # Close the client on garbage collection or at exit if the queue is never closed.
                self._sync = client, weakref.finalize(self, client.close)
            return self._sync[0]

    async def async_client(self) -> httpx.AsyncClient:
        loop = asyncio.get_running_loop()
        entry = self._async.get(loop)
        if entry is not None:
            return entry[0]
        with _lock:
            self._drop_closed_loops()
            client = self._create(httpx.AsyncClient)
            closer = self._close_with_loop(client, loop)
            self._async[loop] = client, closer
        await anext(closer)
        return client

    async def _close_with_loop(
        self, client: httpx.AsyncClient, loop: asyncio.AbstractEventLoop
    ) -> AsyncGenerator[None, None]:
        """Close a client when its event loop shuts down its async generators."""
        try:
            yield
        finally:
            with _lock:
                entry = self._async.pop(loop, None)
            if entry is not None:
                await client.aclose()

    def close(self) -> None:
        """Close the sync client. Async clients are closed when their event loops end."""
        with _lock:
            entry, self._sync = self._sync, None
            self._drop_closed_loops()
        if entry is not None:
            client, finalizer = entry
            finalizer.detach()
            client.close()

    async def aclose(self) -> None:
        """Close the sync client and the running event loop's client."""
        self.close()
        entry = self._async.get(asyncio.get_running_loop())
        if entry is not None:
            await entry[1].aclose()

    def _drop_closed_loops(self) -> None:
        """Drop loops that were closed without shutting down their async generators."""
        for loop in [loop for loop in self._async if loop.is_closed()]:
            del self._async[loop]

    def _create(self, client_class: type[T]) -> T:
        try:
            if not self.environment.options:
                self.environment = resolve(self._base_url, self._options)
            options = self.environment.options
            is_async = issubclass(client_class, httpx.AsyncClient)
            hooks = adapt_hooks(options.get("event_hooks"), is_async=is_async)
            return client_class(**options | {"event_hooks": hooks})
        except (httpx.InvalidURL, ImportError, OSError, TypeError, ValueError) as error:
            target = f" for {self.environment.proxy}" if self.environment.proxy else ""
            raise ConfigurationError(
                f"http_options: Could not create an httpx client{target}: {error}"
            ) from error

    def _reset_after_fork(self) -> None:
        """Set the parent's clients aside. Closing them would end its connections too."""
        entry, self._sync = self._sync, None
        if entry is not None:
            entry[1].detach()
        self._inherited += [entry, self._async]
        self._async = {}


def _transport_without(method: str, options: dict[str, Any]) -> object:
    transports = [options.get("transport"), *(options.get("mounts") or {}).values()]
    return next((one for one in transports if one is not None and not hasattr(one, method)), None)


def _check_sync_support(options: dict[str, Any]) -> None:
    if (transport := _transport_without("handle_request", options)) is not None:
        raise ConfigurationError(
            f"http_options: {type(transport).__name__} is not a synchronous transport. Use an "
            "httpx.BaseTransport, or call only the queue's async methods, such as apublish()."
        )


def _before_fork() -> None:
    _lock.acquire()


def _after_fork_in_parent() -> None:
    _lock.release()


def _after_fork_in_child() -> None:
    global _lock  # noqa: PLW0603 - the parent's threads may be waiting for it
    _lock = threading.RLock()
    for connections in list(_instances):
        connections._reset_after_fork()


at_fork(
    before=_before_fork,
    after_in_parent=_after_fork_in_parent,
    after_in_child=_after_fork_in_child,
)
