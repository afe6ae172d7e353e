"""The options that ``FairBackend`` adds to Django's tasks, and the classes that hold them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, fields, make_dataclass, replace
from datetime import datetime, timedelta
from functools import cache
from inspect import Signature
from typing import Any, Self, cast

from django.utils import timezone

from vtrr_django.backend.compat import DEFAULT, framework_of
from vtrr_django.domain import values
from vtrr_django.domain.calls.parameters import task_signature
from vtrr_django.domain.calls.unique import Unique, check_unique, check_unique_on
from vtrr_django.domain.context.current_tenant import tenant
from vtrr_django.domain.values import Duration, Key
from vtrr_django.exceptions import ValidationError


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
    """

    partition_key: Key | None = None
    weight: int = 1
    msg_id: Key | None = None
    atomic: bool = False
    expires: Duration | datetime | None = None
    unique: Unique | None = None
    unique_on: Sequence[str] | None = None
    debounce: Duration | None = None


_NAMES = tuple(option.name for option in fields(Options))


class FairMixin(Options):
    """Adds the options to the task class of either package."""

    def __post_init__(self) -> None:
        invalid = framework_of(self).InvalidTask
        try:
            values.check_weight(self.weight, "weight")
            object.__setattr__(self, "msg_id", values.check_msg_id(self.msg_id, "msg_id"))
            check_unique(self.unique, "unique")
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
        if not isinstance(run_after := cast("Any", self).run_after, datetime | None):
            given = values.describe(run_after)
            raise invalid(f"run_after: Must be a datetime or a timedelta, not {given}.")
        cast("Any", super()).__post_init__()

    def using(self, *, run_after: datetime | timedelta | None = None, **options: Any) -> Self:
        """Return a copy with these options, and Django's. A timedelta counts from now."""
        if isinstance(run_after, timedelta):
            run_after = timezone.now() + run_after
        ours = {name: value for name in _NAMES if (value := options.pop(name, None)) is not None}
        task: Self = cast("Any", super()).using(run_after=run_after, **options)
        return replace(task, **ours) if ours else task

    def enqueue(self, /, *args: Any, **kwargs: Any) -> Any:
        with self._tenant_for_other_backends():
            return cast("Any", super()).enqueue(*args, **kwargs)

    async def aenqueue(self, /, *args: Any, **kwargs: Any) -> Any:
        with self._tenant_for_other_backends():
            return await cast("Any", super()).aenqueue(*args, **kwargs)

    def _tenant_for_other_backends(self) -> AbstractContextManager[None]:
        """Let a task that ``ImmediateBackend`` runs see its tenant, as it would in a worker."""
        key = self.partition_key
        if key is None or hasattr(cast("Any", self).get_backend(), "supports_tenants"):
            return nullcontext()
        return tenant(key)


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
