"""Adapt ``event_hooks``, so that both sync and async hooks run in both kinds of client."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any

import httpx
from asgiref.sync import async_to_sync

Hook = Callable[[Any], object]


def adapt_hooks(
    hooks: Mapping[str, Iterable[Hook]] | None, *, is_async: bool
) -> dict[str, list[Hook]]:
    """Return the ``event_hooks`` for a sync or an async client.

    A response is read before its hooks run, so that they can call ``read()`` or ``aread()``.
    """
    call = _acall if is_async else _call
    return {event: [partial(call, hook) for hook in each] for event, each in (hooks or {}).items()}


def _call(hook: Hook, message: httpx.Request | httpx.Response) -> None:
    message.read()
    if inspect.isawaitable(result := hook(message)):
        async_to_sync(_wait)(result)


async def _wait(result: Awaitable[object]) -> None:
    await result


async def _acall(hook: Hook, message: httpx.Request | httpx.Response) -> None:
    await message.aread()
    if inspect.isawaitable(result := hook(message)):
        await result
