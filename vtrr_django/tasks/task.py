"""The objects that ``@queue.task`` and ``@queue.handler`` return."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import is_dataclass, replace
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, Unpack, cast, get_type_hints

from vtrr_django.domain.context.current_job import placeholder_job
from vtrr_django.domain.context.current_tenant import CURRENT, task_tenant
from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.retry import RetryPolicy
from vtrr_django.domain.values import Duration, Key, Timestamp, describe_kind
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.execution.connections.async_jobs import run_on_own_loop, run_on_shared_loop
from vtrr_django.execution.context import TaskContext
from vtrr_django.execution.leases import Lease
from vtrr_django.tasks.items import (
    Items,
    achecked_items,
    atask_tenant,
    checked_items,
    enqueue_item,
    merge_kwargs,
    tenant_and_tasks,
)
from vtrr_django.tasks.job_options import ENQUEUE_KEYWORDS, UsingOptions
from vtrr_django.tasks.lock_options import check_template
from vtrr_django.tasks.message_types import check_message, decode
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.tasks.parameters import Parameters, task_signature
from vtrr_django.tasks.unique_options import check_unique_on
from vtrr_django.tasks.using import P, R, TaskWithOptions


class Owner(Protocol):
    """The local or remote queue that a task belongs to."""

    @property
    def name(self) -> str: ...
    @property
    def config(self) -> QueueConfig: ...
    @property
    def declared_config(self) -> QueueConfig: ...

    def put(self, task: Task, items: Items, partition_key: Key, **options: Any) -> list[str]: ...

    async def aput(
        self, task: Task, items: Items, partition_key: Key, **options: Any
    ) -> list[str]: ...


class _QueueLimit:
    """The queue's time limit, for a task that has none of its own."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, runnable: BaseTask, owner: type) -> Any:
        if runnable is None:
            return self
        try:
            return getattr(runnable.owner.declared_config, self._name)
        except ConfigurationError:
            return None  # A task can be called directly even if the settings are invalid.


class BaseTask:
    """The ``Runnable`` that tasks, handlers and Django's tasks extend."""

    time_limit: Any = _QueueLimit()
    soft_time_limit: Any = _QueueLimit()
    call_signature: inspect.Signature | None = None
    function: Any = None
    has_own_limits = False
    own_policy: RetryPolicy | None = None
    store_result = property(attrgetter("options.store_result"))
    atomic = property(attrgetter("options.atomic"))

    def __init__(self, queue: Owner, name: str, options: TaskOptions) -> None:
        self.owner = queue
        self.name = name
        self.aliases = tuple(alias for alias in dict.fromkeys(options.aliases) if alias != name)
        self.options = options
        if options.time_limit or options.soft_time_limit:
            self.time_limit = options.time_limit
            self.soft_time_limit = options.soft_time_limit
        self.max_retries = options.max_retries
        self.default_retry_delay = options.default_retry_delay
        self.has_lock = options.lock is not None

    @property
    def lock_signature(self) -> inspect.Signature | None:
        """The parameters that the name of the task's lock can use."""
        return self.call_signature

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        """Run one job. Workers call this."""
        raise NotImplementedError

    def started(self, lease: Lease, context: TaskContext) -> None:
        """Prepare an attempt. Workers call this."""

    def ended(self, lease: Lease, outcome: Outcome) -> None:
        """React to the outcome of an attempt. Workers call this."""

    def policy(self) -> RetryPolicy | None:
        """Return the retry policy, or None if errors are not retried.

        ``autoretry_for`` replaces the queue's ``RETRY`` setting. If the task or its base class sets
        ``max_retries`` to a number, that number also replaces the limit in ``RETRY``.
        """
        options, policy = self.options, self.owner.config.retry
        if options.autoretry_for:
            return options.autoretry_policy()
        limit = options.explicit_max_retries()
        return policy if policy is None or limit is None else replace(policy, max_retries=limit)

    def retry_delay(self, exc: BaseException, job: LeasedJob) -> float | None:
        """Return the number of seconds until the next retry, or None if the job should fail."""
        policy = self.own_policy or self.policy()
        if not (policy and policy.allows(job.delivery_count) and self.options.may_retry(exc)):
            return None
        return policy.delay(job.delivery_count)


_Method = TypeVar("_Method", bound=Callable[..., str])


def _reports_mistakes(enqueue: _Method) -> _Method:
    """Check the keywords of an ``enqueue()`` call before Python fills in their defaults."""

    @functools.wraps(enqueue)
    def wrapper(self: Task, *args: Any, **keywords: Any) -> str:
        self.parameters.refuse_ambiguous(args, keywords)
        if "partition_key" not in keywords:
            keywords["partition_key"] = task_tenant(CURRENT, self.parameters.celery_hint(keywords))
        return enqueue(self, *args, **keywords)

    return cast("_Method", wrapper)


class Task(BaseTask, Generic[P, R]):
    """A function that is registered with ``@queue.task``.

    Use :meth:`enqueue`, :meth:`queue` or :meth:`using` to run it in the background. Calling the
    task directly runs the function immediately, without the queue.
    """

    call_signature: inspect.Signature

    def __init__(self, queue: Owner, function: Callable[..., Any], options: TaskOptions) -> None:
        name = options.name or path_of(function)
        super().__init__(queue, name, options)
        self.function = function
        self._call = synchronous(function, self.name, queue)
        self.call_signature = task_signature(function, self.name, bind=options.bind)
        check_unique_on(options.unique_on or (), "unique_on", self.call_signature)
        check_template(options.lock, self.call_signature)
        self.parameters = Parameters(
            self.name, self.call_signature, ("partition_key", "on_commit", *ENQUEUE_KEYWORDS)
        )
        functools.update_wrapper(self, function)

    def __repr__(self) -> str:
        return f"<Task {self.name} on queue {self.owner.name!r}>"

    if not TYPE_CHECKING:  # a type checker that saw __getattr__ would accept every name

        def __getattr__(self, name):
            if name in ("retry", "request"):
                raise AttributeError(
                    f"Tasks have no attribute {name!r}. Give the function a self parameter, "
                    f"without bind=False, and use self.{name}."
                )
            if name.removesuffix("_on_commit") not in ("delay", "apply_async"):
                return object.__getattribute__(self, name)
            raise AttributeError(
                f"Tasks have no {name}() method. Use {self.name.rpartition('.')[2]}.enqueue(..., "
                "partition_key=...), with delay= or scheduled_at= to run the job later."
            )

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        if not self.options.bind:
            return cast("R", self.function(*args, **kwargs))
        job = unqueued_job(self, args, kwargs)
        context = TaskContext(self, job, "direct", called_directly=True)
        return cast("R", self.function(context, *args, **kwargs))

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        """Call the function with the job's arguments."""
        if self.options.bind:
            return reject_awaitable(self._call(context, *job.args, **job.kwargs), self.name)
        return reject_awaitable(self._call(*job.args, **job.kwargs), self.name)

    def using(self, **options: Unpack[UsingOptions]) -> TaskWithOptions[P]:
        """Return an object that enqueues this task with these options.

        Its ``enqueue()`` passes every argument to the task, so type checkers can check them.

        Args:
            options: Those of :meth:`enqueue`, and these. ``expires`` is a duration or an aware
                datetime after which the job fails instead of starting. ``unique`` and ``unique_on``
                replace the task's options. ``debounce`` delays the job by this duration, and merges
                identical calls into it until it starts. ``lock``, ``lock_limit`` and ``ordered``
                also replace the task's options, but this ``lock`` is taken literally.
        """
        return TaskWithOptions(self, options)

    def check_call(self, args: Sequence[Any], kwargs: Mapping[str, Any], path: str) -> None:
        """Raise a ValidationError for ``path`` if the arguments don't match the signature."""
        self.parameters.check(args, kwargs, path)

    @_reports_mistakes
    def enqueue(
        self,
        *args: Any,
        partition_key: Key = CURRENT,
        weight: int = 1,
        priority: int = 0,
        delay: Duration | None = None,
        scheduled_at: Timestamp | None = None,
        msg_id: Key | None = None,
        parent_id: Key | None = None,
        id: Key | None = None,
        on_commit: bool | None = None,
        kwargs: Mapping[str, Any] | None = None,
        **task_kwargs: Any,
    ) -> str:
        """Enqueue one job and return its id.

        Args:
            args: The task's positional arguments.
            partition_key: The job's tenant: a string of 1 to 255 characters, an integer or a UUID.
                Defaults to the current tenant.
            weight: The job's cost in fair scheduling, 1 to 1,000,000.
            priority: -100 to 100. Within a tenant, higher priorities run first.
            delay: How long to wait before the job is ready, in seconds or as a timedelta.
            scheduled_at: When the job is ready, as an aware datetime or Unix time. Cannot be
                combined with ``delay``.
            msg_id: An idempotency key. Repeating it returns the first job's id.
            parent_id: The id of the job that created this one.
            id: A custom job id of 1 to 64 printable ASCII characters. Defaults to a UUIDv7.
            on_commit: Whether to wait for the transactions on databases other than the queue's.
                Defaults to ``ENQUEUE_ON_COMMIT``.
            kwargs: Keyword arguments for the task whose names clash with these options.
            task_kwargs: The task's other keyword arguments.

        Raises:
            ValidationError: An argument is invalid, or the task could also take a keyword that is
                an option. Nothing was stored.
            DuplicateJobError: ``id`` belongs to a different job, or ``msg_id`` to another task.
            QuotaExceeded: The tenant has reached its ``PARTITION_BACKLOG``.
            StoreUnavailable: The database or Redis is unavailable.
        """
        item: dict[str, Any] = {"args": list(args), "kwargs": merge_kwargs(kwargs, task_kwargs)}
        if not (type(weight) is type(priority) is int and weight == 1 and priority == 0):
            item |= {"weight": weight, "priority": priority}
        if not (delay is scheduled_at is msg_id is parent_id is id is None):
            item |= {"delay": delay, "scheduled_at": scheduled_at}
            item |= {"msg_id": msg_id, "parent_id": parent_id, "id": id}
        return self.owner.put(self, [item], partition_key, on_commit=on_commit)[0]

    def queue(
        self,
        partition_key: Key | Iterable[Mapping[str, Any]] = CURRENT,
        tasks: Iterable[Mapping[str, Any]] | None = None,
        *,
        on_commit: bool | None = None,
    ) -> list[str]:
        """Enqueue many jobs for one tenant and return their ids in order.

        Args:
            partition_key: See :meth:`enqueue`. For the current tenant, pass only the tasks.
            tasks: One dict per job, with any of the keys ``args``, ``kwargs``, ``weight``,
                ``priority``, ``id``, ``msg_id``, ``parent_id``, ``delay`` and ``scheduled_at``.
            on_commit: See :meth:`enqueue`.

        Raises:
            ValidationError: An item is invalid, or there are more than 1,000,000 items or 512 MiB
                of arguments. Nothing was stored.
            DuplicateJobError: A different job has an ``id`` or ``msg_id``. Nothing was stored.
            QuotaExceeded: The jobs would exceed ``PARTITION_BACKLOG``. Nothing was stored.
            StoreUnavailable: The database or Redis is unavailable.
        """
        partition_key, tasks = tenant_and_tasks(partition_key, tasks)
        tasks = checked_items(tasks, self.owner.config.max_payload_bytes)
        self.parameters.refuse_bare_items(tasks)
        key = task_tenant(partition_key)
        return self.owner.put(self, tasks, key, path="tasks", on_commit=on_commit)

    async def aenqueue(
        self, *args: Any, partition_key: Key = CURRENT, on_commit: bool | None = None, **more: Any
    ) -> str:
        """Asynchronous version of :meth:`enqueue`."""
        given = {} if partition_key is CURRENT else {"partition_key": partition_key}
        given |= {} if on_commit is None else {"on_commit": on_commit}
        self.parameters.refuse_ambiguous(args, more | given)
        item = enqueue_item(args, **more)
        key = await atask_tenant(partition_key)
        return (await self.owner.aput(self, [item], key, on_commit=on_commit))[0]

    async def aqueue(
        self,
        partition_key: Key | Iterable[Mapping[str, Any]] = CURRENT,
        tasks: Iterable[Mapping[str, Any]] | None = None,
        *,
        on_commit: bool | None = None,
    ) -> list[str]:
        """Asynchronous version of :meth:`queue`."""
        partition_key, tasks = tenant_and_tasks(partition_key, tasks)
        tasks = await achecked_items(tasks, self.owner.config.max_payload_bytes)
        self.parameters.refuse_bare_items(tasks)
        key = await atask_tenant(partition_key)
        return await self.owner.aput(self, tasks, key, path="tasks", on_commit=on_commit)


class Handler(BaseTask):
    """A function that takes one message, an instance of a dataclass."""

    def __init__(
        self,
        queue: Owner,
        function: Callable[[Any], Any],
        options: TaskOptions,
        policy: RetryPolicy | None,
    ) -> None:
        if unsupported := sorted(options.given & {"bind", "name"}):
            raise TypeError(
                f"Handlers do not support {', '.join(unsupported)}. A handler receives only its "
                "message, and has the name of its dataclass or the class's message_name."
            )
        self.message_type = message_type_of(function)
        super().__init__(queue, check_message(self.message_type), options)
        self.function = function
        self._call = synchronous(function, self.name, queue)
        self.own_policy = policy
        check_unique_on(options.unique_on or (), "unique_on", self.lock_signature)
        check_template(options.lock, self.lock_signature)
        functools.update_wrapper(self, function)

    @functools.cached_property
    def lock_signature(self) -> inspect.Signature:
        return inspect.signature(self.message_type)

    def __repr__(self) -> str:
        return f"<Handler of {self.name} on queue {self.owner.name!r}>"

    def __call__(self, message: Any) -> Any:
        return self.function(message)

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        """Decode the job's message and call the function with it."""
        return reject_awaitable(self._call(decode(self.message_type, job.kwargs)), self.name)


def path_of(function: Callable[..., Any]) -> str:
    """Return a function's dotted path, or raise TypeError for an object that has none."""
    if not hasattr(function, "__qualname__"):
        raise TypeError(
            f"Cannot register {describe_kind(function)}, because it has no name. Define a function "
            "that calls it, and register that."
        )
    return f"{function.__module__}.{function.__qualname__}"


def synchronous(function: Callable[..., Any], name: str, queue: Owner) -> Callable[..., Any]:
    """Wrap an async function so that a thread can call it. Reject generator functions."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(
            f"{name} is a generator function, so its body would never run. Remove the yield."
        )
    if not inspect.iscoroutinefunction(function):
        return function

    def call(*args: Any, **kwargs: Any) -> object:
        run = run_on_shared_loop if queue.config.event_loop == "shared" else run_on_own_loop
        return run(function, *args, **kwargs)

    return call


def reject_awaitable(result: object, name: str) -> object:
    """Return a task's return value, unless it would have to be awaited."""
    if result is not None and inspect.isawaitable(result):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(
            f"{name} returned an awaitable that would never run. Define the function with async "
            "def and await the result."
        )
    return result


def unqueued_job(task: BaseTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> LeasedJob:
    """Return a placeholder job for a task that is called directly."""
    return placeholder_job(task.owner.name, task.name, args, kwargs)


def message_type_of(function: Callable[..., Any]) -> type:
    """Return the dataclass that annotates a handler's argument, or raise TypeError."""
    name = path_of(function)
    parameters = list(inspect.signature(function).parameters.values())
    hints = get_type_hints(function)
    found = hints.get(parameters[0].name) if parameters else None
    if not (inspect.isclass(found) and is_dataclass(found)):
        raise TypeError(
            f"Handler {name}{inspect.signature(function)} must take one argument annotated with a "
            "dataclass, as in def handler(message: MyDataclass)."
        )
    return found
