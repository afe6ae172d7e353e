"""``@fair_task`` and ``using()``, which set options for any backend and keep a task's signature."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from dataclasses import dataclass, fields, replace
from datetime import datetime, timedelta
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Generic,
    Literal,
    ParamSpec,
    Protocol,
    TypeVar,
    overload,
)

from vtrr_django.backend.compat import DEFAULT, task_package
from vtrr_django.backend.task import FairTask, Options, with_options
from vtrr_django.domain.job.locks import LOCK_OPTIONS
from vtrr_django.domain.values import describe
from vtrr_django.tasks.parameters import option_hints


@dataclass(frozen=True, kw_only=True)
class _CommonKeywords(Options):
    """These classes list each function's keywords for type checkers."""

    priority: int | None = None
    queue_name: str | None = None
    backend: str | None = None


@dataclass(frozen=True, kw_only=True)
class _UsingKeywords(_CommonKeywords):
    run_after: datetime | timedelta | None = None


@dataclass(frozen=True, kw_only=True)
class _PlainKeywords(_CommonKeywords):
    takes_context: Literal[False] = False


@dataclass(frozen=True, kw_only=True)
class _ContextKeywords(_CommonKeywords):
    takes_context: Literal[True]


class _DjangoTask(Protocol):
    @property
    def module_path(self) -> str: ...


_Task = TypeVar("_Task", bound=_DjangoTask)
_P = ParamSpec("_P")
_Q = ParamSpec("_Q")
_Call = ParamSpec("_Call")
_R = TypeVar("_R")

if TYPE_CHECKING:
    # A type checker cannot choose between the two packages' classes. These have an unknown base
    # class, so they are accepted wherever one of those is expected.

    class _Result(DEFAULT.base.TaskResult, Generic[_Call, _R]):  # type: ignore[misc,name-defined]
        id: str
        task: _TypedTask[_Call, _R]
        return_value: _R

    class _TypedTask(FairTask, Generic[_Call, _R]):
        partition_key: str | None

        def enqueue(self, /, *args: _Call.args, **kwargs: _Call.kwargs) -> _Result[_Call, _R]: ...
        async def aenqueue(
            self, /, *args: _Call.args, **kwargs: _Call.kwargs
        ) -> _Result[_Call, _R]: ...
        def get_result(self, result_id: str) -> _Result[_Call, _R]: ...
        async def aget_result(self, result_id: str) -> _Result[_Call, _R]: ...


class _Using(Protocol[_P]):
    def __call__(self, task: _Task, /, *args: _P.args, **options: _P.kwargs) -> _Task: ...


class _Declare(Protocol):
    @overload
    def __call__(
        self, function: Callable[_Call, Coroutine[Any, Any, _R]], /
    ) -> _TypedTask[_Call, _R]: ...
    @overload
    def __call__(self, function: Callable[_Call, _R], /) -> _TypedTask[_Call, _R]: ...


class _DeclareWithContext(Protocol):
    @overload
    def __call__(
        self, function: Callable[Concatenate[Any, _Call], Coroutine[Any, Any, _R]], /
    ) -> _TypedTask[_Call, _R]: ...
    @overload
    def __call__(
        self, function: Callable[Concatenate[Any, _Call], _R], /
    ) -> _TypedTask[_Call, _R]: ...


class _Decorator(Protocol[_P, _Q]):
    @overload
    def __call__(
        self, function: Callable[_Call, Coroutine[Any, Any, _R]], /
    ) -> _TypedTask[_Call, _R]: ...
    @overload
    def __call__(self, function: Callable[_Call, _R], /) -> _TypedTask[_Call, _R]: ...
    @overload
    def __call__(self, *args: _P.args, **options: _P.kwargs) -> _Declare: ...
    @overload
    def __call__(self, *args: _Q.args, **options: _Q.kwargs) -> _DeclareWithContext: ...


def _takes(keywords: Callable[_P, object]) -> Callable[[Callable[..., Any]], _Using[_P]]:
    return lambda function: function


def _decorates(
    plain: Callable[_P, object], with_context: Callable[_Q, object]
) -> Callable[[Callable[..., Any]], _Decorator[_P, _Q]]:
    return lambda function: function


@_takes(_UsingKeywords)
def using(task: Any, /, **options: Any) -> Any:
    """Return a copy of any Django task with these options, in a way that type checkers accept.

    This takes the fields of :class:`Options` and the keywords of Django's ``Task.using()``.
    """
    if task_package(task) is None:
        raise TypeError(f"task: Must be a function with Django's @task, not {describe(task)}.")
    return with_options(task, fair=True).using(**options)


@_decorates(_PlainKeywords, _ContextKeywords)
def fair_task(function: Any = None, /, **options: Any) -> Any:
    """Django's ``@task``, which also takes the fields of :class:`Options`.

    Unlike the keywords of ``@task`` itself, they are accepted by every Django version and backend.
    """
    names = ("priority", "queue_name", "backend", "takes_context")
    valid = (*names, *(option.name for option in fields(Options)))
    if unknown := sorted(options.keys() - valid):
        raise TypeError(
            f"fair_task() does not support {', '.join(unknown)}. The supported options are "
            f"{', '.join(valid)}.{option_hints(unknown, valid)}"
        )
    djangos = {name: value for name in names if (value := options.pop(name, None)) is not None}
    lock = {name: options.pop(name) for name in LOCK_OPTIONS if name in options}

    def decorate(function: Any) -> Any:
        task = using(DEFAULT.base.task(**djangos)(function), **options)
        return replace(task, **lock) if lock else task  # using() would take its name literally.

    return decorate if function is None else decorate(function)
