"""``using()``, which sets options without hiding a task's signature from type checkers."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, ParamSpec, Protocol, TypeVar

from vtrr_django.backend.compat import task_package
from vtrr_django.backend.task import Options, with_options
from vtrr_django.domain.values import describe


@dataclass(frozen=True, kw_only=True)
class _Keywords(Options):
    """The keywords of :func:`using`, for type checkers."""

    priority: int | None = None
    queue_name: str | None = None
    run_after: datetime | timedelta | None = None
    backend: str | None = None


class _DjangoTask(Protocol):
    @property
    def module_path(self) -> str: ...


_Task = TypeVar("_Task", bound=_DjangoTask)
_P = ParamSpec("_P")


class _Using(Protocol[_P]):
    def __call__(self, task: _Task, /, *args: _P.args, **options: _P.kwargs) -> _Task: ...


def _takes(keywords: Callable[_P, object]) -> Callable[[Callable[..., Any]], _Using[_P]]:
    return lambda function: function


@_takes(_Keywords)
def using(task: Any, /, **options: Any) -> Any:
    """Return a copy of any Django task with these options, in a way that type checkers accept.

    This takes the fields of :class:`Options` and the keywords of Django's ``Task.using()``.
    """
    if task_package(task) is None:
        raise TypeError(f"task: Must be a function with Django's @task, not {describe(task)}.")
    return with_options(task, fair=True).using(**options)
