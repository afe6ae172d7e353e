"""The methods ``step()`` and ``iterate()``, which a job and a task's ``self`` both have."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, ParamSpec, TypeVar, overload

from asgiref.sync import iscoroutinefunction, sync_to_async

from vtrr_django.domain.steps.keeper import Keeper
from vtrr_django.domain.steps.loops import AsyncItems, Items, Loop, current_scope
from vtrr_django.domain.steps.state import Saved, Scope, State, load_value
from vtrr_django.domain.values import check_task_name, describe_kind
from vtrr_django.exceptions import ValidationError

P = ParamSpec("P")
T = TypeVar("T")

RESUMABLE: Final[dict[str, Callable[[], Steps]]] = {}
"""What returns a running job's steps, by lease token. Its first call reads the saved state."""


@dataclass(eq=False)
class _Step:
    scope: Scope
    name: str
    saved: Saved | None
    is_running: bool = False


class Steps:
    """The steps and loops of one run of a job.

    Attributes:
        broken: Loops that were left with ``break``. If the job asks for a retry next, they resume.
        open_loops: Those that have begun and not ended, outermost first.
    """

    def __init__(self, keeper: Keeper, state: State) -> None:
        self.keeper, self.state = keeper, state
        self.broken: list[Loop] = []
        self.open_loops: list[Loop] = []
        self._calls: set[_Step] = set()

    @property
    def _is_idle(self) -> bool:
        """Whether yielding would interrupt no step, such as one in another asyncio task."""
        return not any(step.is_running for step in self._calls.copy())

    def before_work(self) -> None:
        self.keeper.check()
        while self.broken:
            self.broken.pop().finish()
        self.keeper.before_work(may_yield=self._is_idle)

    def after_work(self) -> None:
        self.keeper.after_work(may_yield=self._is_idle)

    def can_resume(self) -> bool:
        """Return whether a later run would continue every unfinished item."""
        return all(loop.can_resume() for loop in self.open_loops[:])

    def close(self, *, has_returned: bool) -> None:
        """End the run, before its outcome is saved."""
        for loop in self.open_loops[::-1]:
            loop.close()
        self.keeper.close(has_returned=has_returned)

    @contextmanager
    def call(self, name: str, function: object) -> Iterator[_Step]:
        """Surround a step. After an exception, the job can try it again under the same name."""
        if not callable(function):
            problem = f"Pass a function and its arguments, not {describe_kind(function)}."
            raise ValidationError(f"step {name!r}", problem)
        scope = current_scope(self.state)
        step = _Step(scope, name, scope.claim(name, is_loop=False))
        try:
            self._calls.add(step)
            yield step
        finally:
            self._calls.discard(step)
            if step.saved is None:
                scope.names.discard(name)

    def begin(self, step: _Step) -> None:
        self.before_work()
        step.is_running = True

    def finish(self, step: _Step, value: object) -> Saved:
        if inspect.iscoroutine(value):
            value.close()
            problem = "The function is async. Use await astep() instead."
            raise ValidationError(f"step {step.name!r}", problem)
        step.saved = saved = Saved(self.state.dump_value(step.name, value), finished=True)

        def publish() -> None:
            step.scope.put(step.name, saved)
            self.state.has_progressed = True
            self.keeper.save()

        self.keeper.after_commit(publish)
        step.is_running = False
        self.after_work()
        return saved


def _steps_of(token: str) -> Steps:
    if (opener := RESUMABLE.get(token)) is None:
        return Steps(Keeper(), State({}, sys.maxsize))
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        raise ValidationError("step", "Async code must use astep() and aiterate().")
    return opener()


class StepMethods:
    """The methods of a resumable job. Outside a worker, they only do the work."""

    __slots__ = ()

    def _vtrr_token(self) -> str:
        """Return the running job's lease token, or ""."""
        raise NotImplementedError

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a function and save its result. Later runs of this job only get that result.

        Args:
            name: Identifies the step within the job, or within one item of :meth:`iterate`.
            function: Its result can have the same types as a job's argument.
            args: The function's positional arguments.
            kwargs: Its keyword arguments.

        Raises:
            ValidationError: The name has been used, or the result cannot be saved.
            JobStopped: The job has been asked to stop.
        """
        steps = _steps_of(self._vtrr_token())
        with steps.call(check_task_name(name, "name"), function) as step:
            if (saved := step.saved) is None:
                steps.begin(step)
                saved = steps.finish(step, function(*args, **kwargs))
        return load_value(saved.value)  # type: ignore[no-any-return]

    async def astep(
        self,
        name: str,
        function: Callable[P, Awaitable[T] | T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Asynchronous version of :meth:`step`. A function that isn't async runs in a thread."""
        steps = await sync_to_async(_steps_of)(self._vtrr_token())
        with steps.call(check_task_name(name, "name"), function) as step:
            if (saved := step.saved) is None:
                await sync_to_async(steps.begin)(step)
                if iscoroutinefunction(function):
                    value: object = function(*args, **kwargs)
                else:
                    value = await sync_to_async(lambda: function(*args, **kwargs))()
                value = await value if inspect.isawaitable(value) else value
                saved = await sync_to_async(steps.finish)(step, value)
        return load_value(saved.value)  # type: ignore[no-any-return]

    @overload
    def iterate(self, name: str, items: Iterable[T]) -> Iterator[T]: ...
    @overload
    def iterate(self, name: str, items: Callable[[Any], tuple[T, Any]]) -> Iterator[T]: ...
    def iterate(self, name: str, items: object) -> Iterator[Any]:
        """Iterate over the items that earlier runs of this job have not finished.

        Args:
            name: Identifies the loop, as for :meth:`step`.
            items: A queryset, a sequence, a range, or a function that takes a cursor and returns
                an item and the next cursor. The first and the last cursor are None.

        Raises:
            ValidationError: The name has been used, or the items cannot be resumed.
            JobStopped: The job has been asked to stop.
        """
        return Items(Loop(_steps_of(self._vtrr_token()), check_task_name(name, "name"), items))

    def aiterate(
        self, name: str, items: Iterable[Any] | Callable[[Any], Any]
    ) -> AsyncIterator[Any]:
        """Asynchronous version of :meth:`iterate`, for ``async for``."""
        token, name = self._vtrr_token(), check_task_name(name, "name")
        return AsyncItems(lambda: Loop(_steps_of(token), name, items))
