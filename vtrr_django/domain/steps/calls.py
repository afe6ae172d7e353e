"""``step()``, ``iterate()`` and ``state()``, which a job and a task's ``self`` both have."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, Final, ParamSpec, TypeVar, overload

from asgiref.sync import iscoroutinefunction, sync_to_async

from vtrr_django.domain.chunks import MAX_ITEMS
from vtrr_django.domain.steps.assignments import unsaved_assignments
from vtrr_django.domain.steps.exits import caller_of
from vtrr_django.domain.steps.iterators import AsyncItems, Items, LazyLoop
from vtrr_django.domain.steps.keeper import Keeper
from vtrr_django.domain.steps.loops import Loop
from vtrr_django.domain.steps.orm import Orm
from vtrr_django.domain.steps.run import Steps
from vtrr_django.domain.steps.scopes import JobScope
from vtrr_django.domain.steps.step import Step
from vtrr_django.domain.steps.variables import StateVariable
from vtrr_django.domain.values import check_integer, check_task_name
from vtrr_django.exceptions import ValidationError

P = ParamSpec("P")
T = TypeVar("T")

RESUMABLE: Final[dict[str, Callable[[], Steps]]] = {}
"""Functions that return a running job's ``Steps``, by lease token. The first call loads them."""


def _steps_of(token: str) -> Steps:
    if (opener := RESUMABLE.get(token)) is None:
        return Steps(Keeper(), JobScope({}, sys.maxsize))
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        raise ValidationError("step", "Async code must use astep(), aiterate() and astate().")
    return opener()


def _lazy_loop(token: str, name: str, items: object, chunk: int | None) -> LazyLoop:
    name = check_task_name(name, "name")
    size = None if chunk is None else check_integer(chunk, "chunk", 1, MAX_ITEMS)
    assigned = unsaved_assignments(sys._getframe(2)) if Orm.installed.is_loaded(items) else []
    return LazyLoop(lambda: Loop(_steps_of(token), name, items, size, assigned))


def _state(token: str, name: str, default: object) -> Any:
    steps, name = _steps_of(token), check_task_name(name, "name")
    with steps.refusing():
        scope, _ = steps.current_scope(name)
        if name in scope.variables:
            problem = "This name has already been used. Pass its value to the code that needs it."
            raise ValidationError(f"state {name!r}", problem)
        variable = StateVariable(
            name, len(scope.outer), default, scope.saved, steps.state.check_size
        )
    scope.variables[name] = variable
    return variable.value


class StepMethods:
    """The methods of a resumable job. Outside a worker, they run but save nothing."""

    __slots__ = ()

    def _vtrr_token(self) -> str:
        """Return the running job's lease token, or ""."""
        raise NotImplementedError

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
        steps, name = _steps_of(self._vtrr_token()), check_task_name(name, "name")
        step = Step(steps, name, function, [*args, *kwargs.values()], caller_of(sys._getframe()))
        try:
            if step.begin():
                step.finish(function(*args, **kwargs))
            return step.result()  # type: ignore[no-any-return]
        except BaseException as error:
            step.fail(error)
            raise

    async def astep(
        self,
        name: str,
        function: Callable[P, Awaitable[T] | T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Asynchronous version of :meth:`step`. A function that isn't async runs in a thread."""
        name, place = check_task_name(name, "name"), caller_of(sys._getframe())
        steps = await sync_to_async(_steps_of)(self._vtrr_token())
        step = Step(steps, name, function, [*args, *kwargs.values()], place)
        try:
            if await sync_to_async(step.begin)():
                if iscoroutinefunction(function):
                    value: object = function(*args, **kwargs)
                else:
                    value = await sync_to_async(lambda: function(*args, **kwargs))()
                value = await value if inspect.isawaitable(value) else value
                await sync_to_async(step.finish)(value)
            return await sync_to_async(step.result)()  # type: ignore[no-any-return]
        except BaseException as error:
            step.fail(error)
            raise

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
        (lazy := _lazy_loop(self._vtrr_token(), name, items, chunk)).get()
        return Items(lazy)

    def aiterate(
        self,
        name: str,
        items: Iterable[Any] | AsyncIterable[Any] | Callable[[Any], Any],
        *,
        chunk: int | None = None,
    ) -> AsyncIterator[Any]:
        """Asynchronous version of :meth:`iterate`, for ``async for``."""
        return AsyncItems(_lazy_loop(self._vtrr_token(), name, items, chunk))

    def state(self, name: str, default: T) -> T:
        """Return a value to change in place. It is saved with each finished item and step.

        Args:
            name: Identifies the value, as for :meth:`step`.
            default: A dict, a list or a set. The first run gets a copy of it.

        Raises:
            ValidationError: The name has been used, or the value cannot be saved.
        """
        return _state(self._vtrr_token(), name, default)  # type: ignore[no-any-return]

    async def astate(self, name: str, default: T) -> T:
        """Asynchronous version of :meth:`state`."""
        value: T = await sync_to_async(_state)(self._vtrr_token(), name, default)
        return value
