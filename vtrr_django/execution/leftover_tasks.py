"""End the asyncio tasks that a failed job was waiting for, so that none outlives its lock.

Its other tasks keep running, because a shared client may have started them for every job.
"""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Iterator
from typing import Any, Final

from vtrr_django.domain.context.current_job import CURRENT_JOB

PROTECTED_SECONDS: Final = 30.0
"""How long a job waits for the tasks that it must not cancel. They may never end."""

_REASON: Final = "A job failed while it used this task. To share one, await it with shield()."


class JobTask(asyncio.Task[Any]):
    """A task on the shared loop.

    Attributes:
        job: The job that has started it.
        waiter: The task that has passed it to a function such as ``gather()``.
        is_protected: Whether it is behind ``shield()``, or another job has waited for it too.
    """

    waiter: object = None
    is_protected = False

    def __init__(self, coroutine: Any, **options: Any) -> None:
        self.job = CURRENT_JOB.get()  # Python 3.11 cannot read a task's context.
        super().__init__(coroutine, **options)

    def add_done_callback(self, callback: Any, /, **options: Any) -> None:
        self.is_protected |= CURRENT_JOB.get() is not self.job
        if getattr(callback, "__module__", None) == asyncio.gather.__module__:
            self.waiter = asyncio.current_task(self.get_loop())
            self.is_protected |= "shield" in repr(callback)
        super().add_done_callback(callback, **options)

    def remove_done_callback(self, callback: Any, /) -> int:
        if not self.is_protected:
            self.waiter = None
        return super().remove_done_callback(callback)

    def is_part_of(self, task: object) -> bool:
        waiter = self.waiter
        return waiter is task or (isinstance(waiter, JobTask) and waiter.is_part_of(task))


async def end_leftovers(error: BaseException, failed: object) -> None:
    """Cancel and await the tasks that ``failed`` has waited for, or has had in its variables."""
    job, named = CURRENT_JOB.get(), set(_tasks_in_variables(error))
    own = [one for one in asyncio.all_tasks() if isinstance(one, JobTask) and one.job is job]
    left = [one for one in own if one in named or one.is_part_of(failed)]
    left = [one for one in left if one is not asyncio.current_task()]
    if cancelled := [one for one in left if not one.is_protected and one.cancel(_REASON)]:
        await asyncio.wait(cancelled)
    for task in cancelled:
        try:
            task.result()
        except BaseException as own_error:  # noqa: BLE001 - the job's first error is its result
            await end_leftovers(own_error, task)
    if protected := [one for one in left if not one.done()]:
        await asyncio.wait(protected, timeout=PROTECTED_SECONDS)


def _tasks_in_variables(error: BaseException) -> Iterator[JobTask]:
    """Yield the tasks in the local variables of the functions that an exception has ended."""
    for frame, _ in list(traceback.walk_tb(error.__traceback__))[1:]:  # The first has caught it.
        for value in frame.f_locals.values():
            items = [*value, *value.values()] if type(value) is dict else value
            for item in items if type(items) in (list, tuple, set) else [value]:
                if type(item) is JobTask:
                    yield item
