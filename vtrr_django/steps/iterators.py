"""The objects that ``iterate()`` and ``aiterate()`` return.

Each ``for`` statement gets a second iterator from them, whose ``__del__()`` reveals that the loop
was left, even if a variable or a traceback keeps the first.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable
from types import FrameType
from typing import Any, Self

from asgiref.sync import sync_to_async

from vtrr_django.steps.loops import Loop
from vtrr_django.steps.records import refuse
from vtrr_django.steps.watching.for_statement import NOT_DIRECT, Consumer


class LazyLoop:
    """Creates a ``Loop`` on first use. That may run a query, so async code does it in a thread."""

    def __init__(self, create: Callable[[], Loop]) -> None:
        self._create = create
        self.loop: Loop | None = None

    def get(self) -> Loop:
        self.loop = self.loop or self._create()
        return self.loop

    def __del__(self) -> None:
        if self.loop is not None:
            self.loop.reader.release()


class _Iterator:
    def __init__(self, lazy: LazyLoop, frame: FrameType | None = None) -> None:
        self._lazy, self._consumer = lazy, Consumer(frame)

    def __del__(self) -> None:
        if self._lazy.loop is not None:
            self._lazy.loop.leave(self._consumer)


def _resume(resume: Callable[[Any], Awaitable[Any]], value: object) -> list[Any] | Awaitable[Any]:
    """Call a generator's ``send()`` or ``throw()``, and return what it yields or returns."""
    try:
        return resume(value)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]


class Items(_Iterator):
    """The iterator that ``iterate()`` returns. Requesting an item finishes the previous one."""

    def __iter__(self) -> Self:
        return type(self)(self._lazy, sys._getframe(1))

    def __next__(self) -> Any:
        loop = self._lazy.get()
        try:
            found = _resume(loop.advance(self._consumer).send, None)
            if not isinstance(found, list):
                if inspect.iscoroutine(found):
                    found.close()
                refuse(loop.name, "The items are async. Use aiterate() instead.")
        except BaseException as error:
            loop.fail(error)
            raise
        if not found:
            raise StopIteration
        return found[0]

    def __length_hint__(self) -> int:
        """Refuse ``list()`` and ``sorted()``, which would finish items before their work."""
        refuse(self._lazy.get().name, NOT_DIRECT)


class AsyncItems(_Iterator):
    """The iterator that ``aiterate()`` returns. Requesting an item finishes the previous one."""

    def __aiter__(self) -> Self:
        return type(self)(self._lazy, sys._getframe(1))

    async def __anext__(self) -> Any:
        loop = self._lazy.loop or await sync_to_async(self._lazy.get)()
        work, resume = loop.advance(self._consumer), sync_to_async(_resume)
        try:
            found = await resume(work.send, None)
            while not isinstance(found, list):
                try:
                    result = await found
                except Exception as error:  # noqa: BLE001 - the reader handles it or raises it
                    found = await resume(work.throw, error)
                else:
                    found = await resume(work.send, result)
        except GeneratorExit:
            raise
        except BaseException as error:
            await sync_to_async(loop.fail)(error)  # A cancellation doesn't stop the thread.
            raise
        if not found:
            raise StopAsyncIteration
        return found[0]
