"""The options that ``FairBackend`` adds to Django's tasks, and the classes that hold them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, fields, make_dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cache
from inspect import Signature
from typing import Any, Self, cast

from vtrr_django.backend.compat import DEFAULT, framework_of
from vtrr_django.backend.results import project_time
from vtrr_django.domain import values
from vtrr_django.domain.context.current_tenant import new_job_tenant, tenant
from vtrr_django.domain.job.locks import LOCK_OPTIONS
from vtrr_django.domain.values import Duration, Key
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.batches.other_backends import has_other_backend
from vtrr_django.tasks.lock_options import as_template, check_template
from vtrr_django.tasks.options import NO_OPTIONS, TaskOptions
from vtrr_django.tasks.parameters import task_signature
from vtrr_django.tasks.unique_options import Unique, check_unique, check_unique_on


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of a fair queue. Both kinds of ``using()`` accept every field of this class.

    Attributes:
        partition_key: The tenant. Defaults to the current tenant, if there is one.
        weight: The job's cost in fair scheduling, 1 to 1,000,000.
        msg_id: An idempotency key. Repeating it returns the first job's result.
        atomic: Whether the task's writes and the job's completion are one transaction.
        expires: A duration or an aware datetime after which the task fails instead of starting.
        unique: "until_started" or "until_finished", to merge a tenant's identical jobs.
        unique_on: The parameters that decide whether jobs are identical. Defaults to all.
        debounce: A delay during which identical calls are merged into the job.
        lock: The name of the tenant's lock that the job needs. In a decorator, it can have
            parameters in braces.
        lock_limit: How many jobs may hold that lock at once. Defaults to 1.
        ordered: Whether the job keeps the lock through its retries and snoozes.
        max_retries: How often the task is retried after an exception. Defaults to ``RETRY``.
        time_limit: When the job is treated as crashed.
        soft_time_limit: When ``SoftTimeLimitExceeded`` is raised in the job. Either limit replaces
            both of the queue's.
    """

    partition_key: Key | None = None
    weight: int = 1
    msg_id: Key | None = None
    atomic: bool = False
    expires: Duration | datetime | None = None
    unique: Unique | None = None
    unique_on: Sequence[str] | None = None
    debounce: Duration | None = None
    lock: Key | None = None
    lock_limit: int | None = None
    ordered: bool | None = None
    max_retries: int | None = None
    time_limit: Duration | None = None
    soft_time_limit: Duration | None = None


_NAMES = tuple(option.name for option in fields(Options))


RUN_OPTIONS = ("max_retries", "time_limit", "soft_time_limit")
"""The options that workers read from the task, so that a deployment changes them for all jobs."""


def run_options(task: Any) -> dict[str, Any]:
    """Return a task's ``RUN_OPTIONS``. Another backend's fields with those names are ignored."""
    names = RUN_OPTIONS if isinstance(task, FairMixin) else ()
    return {name: value for name in names if (value := getattr(task, name)) is not None}


def task_options(options: TaskOptions, task: Any, *, atomic: bool = False) -> TaskOptions:
    """Return ``options`` with ``atomic`` and a task's lock. Another backend's lock is ignored."""
    names = LOCK_OPTIONS if isinstance(task, FairMixin) else ()
    own = {name: value for name in names if (value := getattr(task, name)) is not None}
    return replace(options, **own, atomic=bool(atomic)) if own or atomic else options


def own_limits(task: Any) -> tuple[float | None, float | None] | None:
    """Return a task's hard and soft time limits, or None if it uses those of its queue."""
    own = run_options(task)
    limits = own.get("time_limit"), own.get("soft_time_limit")
    return limits if any(limits) else None


class FairMixin(Options):
    """Adds the options to the task class of either package."""

    def __post_init__(self) -> None:
        invalid = framework_of(self).InvalidTask
        try:
            values.check_weight(self.weight, "weight")
            object.__setattr__(self, "msg_id", values.check_msg_id(self.msg_id, "msg_id"))
            check_unique(self.unique, "unique")
            if own := run_options(self):
                checked = TaskOptions(**own)
                for name in own:
                    object.__setattr__(self, name, getattr(checked, name))
            if template := task_options(NO_OPTIONS, self).lock:
                check_template(template, call_signature(self))
            if self.unique_on is not None:
                names = check_unique_on(self.unique_on, "unique_on", call_signature(self))
                object.__setattr__(self, "unique_on", names)  # A task must be hashable.
            if (key := self.partition_key) is not None:
                key = values.check_partition_key(key, "partition_key", required=False)
                object.__setattr__(self, "partition_key", key)
        except ValidationError as error:
            raise invalid(str(error)) from None
        if not isinstance(self.atomic, bool):
            raise invalid(f"atomic: Must be True or False, not {values.describe(self.atomic)}.")
        run_after = cast("Any", self).run_after
        if not isinstance(run_after, datetime | None) or values.is_nat(run_after):
            given = values.describe(run_after)
            raise invalid(f"run_after: Must be a datetime or a timedelta, not {given}.")
        cast("Any", super()).__post_init__()

    def using(self, *, run_after: datetime | timedelta | None = None, **options: Any) -> Self:
        """Return a copy with these options, and Django's. A timedelta counts from now."""
        if isinstance(run_after, timedelta):
            # Adding to a naive local time would be an hour off across a change of the clocks.
            run_after = project_time(datetime.now(UTC) + run_after)
        ours = {name: value for name in _NAMES if (value := options.pop(name, None)) is not None}
        if isinstance(ours.get("lock"), str):
            ours["lock"] = as_template(ours["lock"])
        task: Self = cast("Any", super()).using(run_after=run_after, **options)
        return replace(task, **ours) if ours else task

    def enqueue(self, /, *args: Any, **kwargs: Any) -> Any:
        with self._for_backend() as task:
            return cast("Any", super(FairMixin, task)).enqueue(*args, **kwargs)

    async def aenqueue(self, /, *args: Any, **kwargs: Any) -> Any:
        with self._for_backend() as task:
            return await cast("Any", super(FairMixin, task)).aenqueue(*args, **kwargs)

    @contextmanager
    def _for_backend(self) -> Iterator[Self]:
        """With other backends too, let the task and its result know the tenant."""
        if not has_other_backend(self):
            yield self
        elif self.partition_key is None:
            yield with_options(self, partition_key=new_job_tenant())
        else:
            with tenant(self.partition_key):
                yield self


@dataclass(frozen=True, kw_only=True)
class FairTask(FairMixin, DEFAULT.base.Task):  # type: ignore[misc,name-defined]
    """A task with the options of a fair queue."""


def call_signature(task: Any) -> Signature:
    """Return the parameters that a task's jobs have arguments for."""
    return task_signature(task.func, task.name, bind=task.takes_context)


@cache
def fair_class(base: type) -> Any:
    """Return the subclass of a task class that has the options."""
    if issubclass(base, FairMixin):
        return base
    if base is DEFAULT.base.Task:
        return FairTask
    bases, namespace = (FairMixin, base), {"__module__": __name__}
    return make_dataclass("FairTask", [], bases=bases, namespace=namespace, frozen=True)


def with_options(task: Any, *, fair: bool = False, **options: Any) -> Any:
    """Copy a task without validating it, because its queue may have left the settings.

    Options that the task's class doesn't have are ignored, unless ``fair`` is true.
    """
    kind: type = type(task)
    copy: Any = object.__new__(fair_class(kind) if fair else kind)
    for name, field in copy.__dataclass_fields__.items():
        value = options[name] if name in options else getattr(task, name, field.default)
        object.__setattr__(copy, name, value)
    return copy
