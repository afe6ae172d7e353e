"""Implement ``step()``, ``iterate()`` and ``state()``, which ``domain/job/steps.py`` documents."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Mapping, Sequence
from types import FrameType
from typing import Any, Final

from asgiref.sync import iscoroutinefunction, sync_to_async

from vtrr_django.domain.chunks import MAX_ITEMS
from vtrr_django.domain.context.idle_loop import is_async_code
from vtrr_django.domain.values import check_integer, check_task_name
from vtrr_django.exceptions import ValidationError
from vtrr_django.steps.hooks import StepHooks
from vtrr_django.steps.iterators import AsyncItems, Items, LazyLoop
from vtrr_django.steps.loops import Loop
from vtrr_django.steps.run import Steps
from vtrr_django.steps.scopes import JobScope
from vtrr_django.steps.step import Step
from vtrr_django.steps.variables import StateVariable
from vtrr_django.steps.watching.source import callers_of

RESUMABLE: Final[dict[str, Callable[[], Steps]]] = {}
"""Functions that return a running job's ``Steps``, by lease token. The first call loads them."""


def _steps_of(token: str) -> Steps:
    if (opener := RESUMABLE.get(token)) is None:
        return Steps(StepHooks(), JobScope({}, sys.maxsize))
    if is_async_code():
        raise ValidationError("step", "Async code must use astep(), aiterate() and astate().")
    return opener()


class Call:
    """One call of a job's method, with the job's lease token and that method's frame.

    Nothing may keep this object after the call, because the frame keeps the task's variables alive.
    """

    def __init__(self, token: str, frame: FrameType) -> None:
        self._token = token
        self._frame = frame

    def step(
        self, name: str, function: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> object:
        steps, callers = _steps_of(self._token), callers_of(self._frame.f_back)
        name = check_task_name(name, "name")
        step = Step(steps, name, function, [*args, *kwargs.values()], callers)
        try:
            if step.begin():
                step.finish(function(*args, **kwargs))
            return step.result()
        except BaseException as error:
            step.fail(error)
            raise

    async def astep(
        self, name: str, function: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> object:
        name = check_task_name(name, "name")
        callers = callers_of(self._frame.f_back)
        steps = await sync_to_async(_steps_of)(self._token)
        step = Step(steps, name, function, [*args, *kwargs.values()], callers)
        try:
            if await sync_to_async(step.begin)():
                if iscoroutinefunction(function):
                    value = function(*args, **kwargs)
                else:
                    value = await sync_to_async(lambda: function(*args, **kwargs))()
                value = await value if inspect.isawaitable(value) else value
                await sync_to_async(step.finish)(value)
            return await sync_to_async(step.result)()
        except BaseException as error:
            step.fail(error)
            raise

    def iterate(self, name: str, items: object, chunk: int | None) -> Items:
        lazy = self._lazy_loop(name, items, chunk)
        lazy.get()
        return Items(lazy)

    def aiterate(self, name: str, items: object, chunk: int | None) -> AsyncItems:
        return AsyncItems(self._lazy_loop(name, items, chunk))

    def _lazy_loop(self, name: str, items: object, chunk: int | None) -> LazyLoop:
        name = check_task_name(name, "name")
        size = None if chunk is None else check_integer(chunk, "chunk", 1, MAX_ITEMS)
        token = self._token
        return LazyLoop(lambda: Loop(_steps_of(token), name, items, size))

    def state(self, name: str, default: object) -> object:
        steps = _steps_of(self._token)
        name = check_task_name(name, "name")
        with steps.refusing():
            scope, _ = steps.current_scope(name)
            if name in scope.variables:
                raise ValidationError(
                    f"state {name!r}",
                    "This name has already been used. Pass its value to the code that needs it.",
                )
            variable = StateVariable(
                name, len(scope.outer), default, scope.saved, steps.state.check_size
            )
        scope.variables[name] = variable
        return variable.value

    async def astate(self, name: str, default: object) -> object:
        return await sync_to_async(self.state)(name, default)
