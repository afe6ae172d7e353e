"""The methods and the payload option of a resumable job. The folder ``steps`` has the rest."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, Final, ParamSpec, TypeVar, cast, overload

from vtrr_django.domain import integrations

P = ParamSpec("P")
T = TypeVar("T")

STEPS_OPTION: Final = "steps"
"""The payload option of a job that has saved steps. Its value is the first ``enqueued_at``.

The steps' rows have that time too, so they follow a requeued job, but not a new job with its id.
"""


class StepMethods:
    """The methods of a resumable job. Outside a worker, they run but save nothing."""

    __slots__ = ()

    def _vtrr_token(self) -> str:
        """Return the running job's lease token, or ""."""
        raise NotImplementedError

    def _vtrr_call(self) -> Any:
        """Return the ``steps.calls.Call`` that implements the calling method."""
        return integrations.steps().Call(self._vtrr_token(), sys._getframe(1))

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function and save its result. Later runs of this job only get that result.

        Args:
            name: Identifies the step within the job, an item of :meth:`iterate` or another step.
            function: Its result can have the types of a job's argument, and model instances.
            args: The function's positional arguments.
            kwargs: Its keyword arguments.

        Raises:
            ValidationError: The name has been used, or the result cannot be saved.
            JobStopped: The job has been asked to stop.
        """
        return cast("T", self._vtrr_call().step(name, function, args, kwargs))

    async def astep(
        self,
        name: str,
        function: Callable[P, Awaitable[T] | T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Asynchronous version of :meth:`step`. A function that isn't async runs in a thread."""
        return cast("T", await self._vtrr_call().astep(name, function, args, kwargs))

    @overload
    def iterate(
        self, name: str, items: Iterable[T] | Callable[[Any], tuple[T, Any]], *, chunk: None = None
    ) -> Iterator[T]: ...
    @overload
    def iterate(
        self, name: str, items: Iterable[T] | Callable[[Any], tuple[T, Any]], *, chunk: int
    ) -> Iterator[list[T]]: ...
    def iterate(self, name: str, items: object, *, chunk: int | None = None) -> Iterator[Any]:
        """Iterate over the items that earlier runs of this job have not finished.

        Args:
            name: Identifies the loop, as for :meth:`step`.
            items: A queryset, any other iterable, or a function that takes a cursor and returns
                an item and the next cursor. The first and the last cursor are None.
            chunk: Yield lists of up to this many items. It can differ between runs.

        Raises:
            ValidationError: The name has been used, or the finished items have changed.
            JobStopped: The job has been asked to stop.
        """
        return cast("Iterator[Any]", self._vtrr_call().iterate(name, items, chunk))

    def aiterate(
        self,
        name: str,
        items: Iterable[Any] | AsyncIterable[Any] | Callable[[Any], Any],
        *,
        chunk: int | None = None,
    ) -> AsyncIterator[Any]:
        """Asynchronous version of :meth:`iterate`, for ``async for``."""
        return cast("AsyncIterator[Any]", self._vtrr_call().aiterate(name, items, chunk))

    def state(self, name: str, default: T) -> T:
        """Return a value to change in place. It is saved with each finished item and step.

        Args:
            name: Identifies the value, as for :meth:`step`.
            default: A dict, a list or a set. The first run gets a copy of it.

        Raises:
            ValidationError: The name has been used, or the value cannot be saved.
        """
        return cast("T", self._vtrr_call().state(name, default))

    async def astate(self, name: str, default: T) -> T:
        """Asynchronous version of :meth:`state`."""
        return cast("T", await self._vtrr_call().astate(name, default))
