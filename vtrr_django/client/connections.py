"""Manage httpx clients: one that all threads share, and one for each event loop."""

from __future__ import annotations

import asyncio
import inspect
import threading
import weakref
from collections.abc import AsyncGenerator
from typing import Any, TypeVar

import httpx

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
        supports_async: Whether an async client can use all transports and hooks in the options.
    """

    def __init__(self, base_url: str, options: dict[str, Any]) -> None:
        self._base_url = base_url
        self._options = options
        self.supports_async = not _unusable(options, is_async=True)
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
        options = self._options
        try:
            verify = options.get("verify", True)
            if isinstance(verify, str) or (verify is True and options.get("transport") is None):
                # All clients share this context, because it takes 0.1 seconds to load. If httpx
                # got a path instead, it would ignore the cert option.
                trust_env = options.get("trust_env", True) and self._base_url.startswith("https:")
                options["verify"] = httpx.create_ssl_context(verify=verify, trust_env=trust_env)
            return client_class(**options)
        except ImportError as error:
            problem = str(error)
        except OSError as error:
            problem = f"Check verify, cert and SSL_CERT_FILE. {error}"
        except (httpx.InvalidURL, TypeError, ValueError) as error:
            # The error is neither shown nor chained, because it can quote a password.
            problem = (
                f"It raised {type(error).__name__}. Check the options, HTTP_PROXY, HTTPS_PROXY, "
                "ALL_PROXY and NO_PROXY. Percent-encode special characters in a proxy's password. "
                "To ignore those variables, pass http_options={'trust_env': False}."
            )
        raise ConfigurationError(f"http_options: Could not create an httpx client. {problem}")

    def _reset_after_fork(self) -> None:
        """Set the parent's clients aside. Closing them would end its connections too."""
        entry, self._sync = self._sync, None
        if entry is not None:
            entry[1].detach()
        self._inherited += [entry, self._async]
        self._async = {}


def _unusable(options: dict[str, Any], *, is_async: bool) -> list[Any]:
    """Return the transports and event hooks that an async or a sync client cannot use."""
    method = "handle_async_request" if is_async else "handle_request"
    transports = [options.get("transport"), *(options.get("mounts") or {}).values()]
    hooks = [hook for each in (options.get("event_hooks") or {}).values() for hook in each]
    return [
        *(one for one in transports if one is not None and not hasattr(one, method)),
        *(hook for hook in hooks if _is_async(hook) != is_async),
    ]


def _is_async(hook: Any) -> bool:
    return inspect.iscoroutinefunction(hook) or inspect.iscoroutinefunction(type(hook).__call__)


def _check_sync_support(options: dict[str, Any]) -> None:
    if unusable := _unusable(options, is_async=False):
        name = getattr(unusable[0], "__name__", type(unusable[0]).__name__)
        raise ConfigurationError(
            f"http_options: {name} is asynchronous. Use only synchronous transports and event "
            "hooks, or only asynchronous ones with the queue's async methods, such as apublish()."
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
