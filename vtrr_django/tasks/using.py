"""The object that ``task.using()`` returns."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Generic, Never, Unpack

from vtrr_django.domain.context.current_tenant import CURRENT, task_tenant
from vtrr_django.tasks.items import achecked_items, atask_tenant, checked_items
from vtrr_django.tasks.job_options import UsingOptions, check_shared_msg_id
from vtrr_django.tasks.parameters import option_hints

if TYPE_CHECKING:  # The defaults keep a plain "Task" valid as an annotation. They need Python 3.13.
    from typing_extensions import ParamSpec, TypeVar

    P = ParamSpec("P", default=...)
    R = TypeVar("R", default=Any)
else:
    from typing import ParamSpec, TypeVar

    P, R = ParamSpec("P"), TypeVar("R")

_NAMES = tuple(UsingOptions.__annotations__)
_HINT = " Pass it to using(), because the enqueue() after that takes only the task's arguments."
_ONLY_TASKS = "After using(), queue() takes only the tasks. Pass using(partition_key=...) instead."


class TaskWithOptions(Generic[P]):
    """A task and the options for its jobs. It can be kept and used again.

    See :meth:`Task.enqueue` for the options and the exceptions.
    """

    def __init__(self, task: Any, options: Mapping[str, Any]) -> None:
        if unknown := sorted(options.keys() - _NAMES):
            raise TypeError(
                f"using() does not support {', '.join(unknown)}. The supported options are "
                f"{', '.join(_NAMES)}.{option_hints(unknown, _NAMES)}"
            )
        self.task = task
        self.options = options
        self._job_options = dict(options)
        self._key = self._job_options.pop("partition_key", CURRENT)
        self._on_commit = self._job_options.pop("on_commit", None)

    def __repr__(self) -> str:
        return f"<{self.task.name} using {self.options!r}>"

    def using(self, **options: Unpack[UsingOptions]) -> TaskWithOptions[P]:
        """Return a copy with more options, or other values for them."""
        return TaskWithOptions(self.task, {**self.options, **options})

    def enqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Enqueue one job with these arguments for the task, and return its id."""
        return self._put([{"args": args, "kwargs": kwargs}], "")[0]

    async def aenqueue(self, /, *args: P.args, **kwargs: P.kwargs) -> str:
        """Asynchronous version of :meth:`enqueue`."""
        return (await self._aput([{"args": args, "kwargs": kwargs}], ""))[0]

    def queue(
        self, tasks: Iterable[Mapping[str, Any]], *more: Never, **options: Never
    ) -> list[str]:
        """Enqueue many jobs as :meth:`Task.queue` does. An item's own options take precedence."""
        if more or options:
            raise TypeError(_ONLY_TASKS)
        items = checked_items(tasks, self.task.owner.config.max_payload_bytes)
        self.task.parameters.refuse_bare_items(items)
        return self._put(items, "tasks")

    async def aqueue(
        self, tasks: Iterable[Mapping[str, Any]], *more: Never, **options: Never
    ) -> list[str]:
        """Asynchronous version of :meth:`queue`."""
        if more or options:
            raise TypeError(_ONLY_TASKS)
        items = await achecked_items(tasks, self.task.owner.config.max_payload_bytes)
        self.task.parameters.refuse_bare_items(items)
        return await self._aput(items, "tasks")

    def _put(self, items: Iterable[Mapping[str, Any]], path: str) -> list[str]:
        task, key = self.task, task_tenant(self._key, _HINT)
        jobs = [{**self._job_options, **item} for item in items]
        check_shared_msg_id(self._job_options, jobs)
        return list(task.owner.put(task, jobs, key, path=path, on_commit=self._on_commit))

    async def _aput(self, items: Iterable[Mapping[str, Any]], path: str) -> list[str]:
        task, key = self.task, await atask_tenant(self._key)
        jobs = [{**self._job_options, **item} for item in items]
        check_shared_msg_id(self._job_options, jobs)
        return list(await task.owner.aput(task, jobs, key, path=path, on_commit=self._on_commit))
