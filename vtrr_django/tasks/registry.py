"""What local and remote queues share: the decorators, and the methods that enqueue."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Concatenate, Literal, Unpack, overload

from asgiref.sync import sync_to_async

from vtrr_django.domain.context.current_tenant import CURRENT
from vtrr_django.domain.context.propagation import Propagator, capturing
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.retry import RetryPolicy
from vtrr_django.domain.values import Key, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.items import Items
from vtrr_django.tasks.job_options import JobOptions
from vtrr_django.tasks.messages import message_item, message_items
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.tasks.parameters import require_self
from vtrr_django.tasks.registration import Registration
from vtrr_django.tasks.task import BaseTask, Handler, Task
from vtrr_django.tasks.using import P, R
from vtrr_django.tasks.validation import new_jobs

_ADVICE = "If their functions or options differ, give each its own name or use another queue."
_CREATED_ADVICE = (
    "If a decorator has created both functions, add @functools.wraps to its wrapper. Otherwise, "
    "give each task its own name, as in @queue.task(name=...)."
)


@contextmanager
def _validating(
    capture: AbstractContextManager[Mapping[str, Any] | None],
    validate: Callable[[Mapping[str, Any] | None], list[NewJob]],
) -> Iterator[list[NewJob]]:
    with capture as captured:
        yield validate(captured)


class TaskRegistry(ABC):
    """The tasks and handlers of one queue, by name."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._runnables: dict[str, BaseTask] = {}
        self._aliases: dict[str, BaseTask] = {}
        self._registrations: dict[str, Registration] = {}

    @property
    @abstractmethod
    def config(self) -> QueueConfig:
        """The queue's settings."""

    @property
    def declared_config(self) -> QueueConfig:
        """The settings that may be read while a task's module is being imported."""
        return self.config

    @property
    def propagators(self) -> Sequence[Propagator]:
        """What is carried from the code that enqueues a job to the job."""
        return ()

    def build(
        self,
        items: Items,
        *,
        path: str = "",
        task: Task | None = None,
        partition_key: Key = "",
        runnable: BaseTask | None = None,
        context: bool = True,
    ) -> AbstractContextManager[list[NewJob]]:
        """Return a block with these items' validated jobs. Store them in it, as it may be traced.

        Args:
            items: Dicts as in :meth:`Task.queue`. Without ``task``, each also has a ``task`` name
                and an optional ``partition_key`` and ``context``.
            path: The name of the list in error messages, or "" for a single item.
            task: The task of all items. Their arguments must match its signature.
            partition_key: The tenant of all items, which is required with ``task``.
            runnable: What the items name, if it may not be registered.
            context: Whether the jobs get the caller's context.
        """

        def validate(captured: Mapping[str, Any] | None) -> list[NewJob]:
            return new_jobs(
                items,
                max_bytes=self.config.max_payload_bytes,
                path=path,
                task=task,
                partition_key=partition_key,
                context=captured,
                resolve=self.resolve if runnable is None else lambda name: runnable,
            )

        if not (context and items and (propagators := self.propagators)):
            return nullcontext(validate(None))
        name = task.name if task else str(items[0].get("task")) if len(items) == 1 else ""
        return _validating(capturing(propagators, self.name, name, len(items)), validate)

    @abstractmethod
    def put(self, task: Task | None, items: Items, partition_key: Key, **options: Any) -> list[str]:
        """Enqueue the jobs that :meth:`build` describes. See :meth:`put_all` for the options."""

    async def aput(
        self, task: Task | None, items: Items, partition_key: Key, **options: Any
    ) -> list[str]:
        """Asynchronous version of :meth:`put`."""
        return await sync_to_async(self.put)(task, items, partition_key, **options)

    def put_all(self, items: Items, *, path: str = "", on_commit: bool | None = None) -> list[str]:
        """Enqueue jobs for any tasks and tenants, and return their ids.

        This is atomic on a local queue. A remote queue sends atomic chunks of up to 500 jobs or
        900 kB after validating all items. If a chunk fails, the earlier ones stay enqueued.

        Args:
            items: Dicts as in :meth:`Task.queue`, each with a ``task`` name and an optional
                ``partition_key``. The task doesn't have to be registered in this process.
            path: The name of the list in error messages. Leave it empty for a single item.
            on_commit: See :meth:`Task.enqueue`.

        Raises:
            ValidationError: An item is invalid. Nothing was stored.
            DuplicateJobError: An ``id`` or ``msg_id`` belongs to a different job.
            StoreUnavailable: The database or Redis is unavailable.
        """
        return self.put(None, items, "", path=path, on_commit=on_commit)

    def publish(
        self,
        message: object,
        *,
        partition_key: Key = CURRENT,
        on_commit: bool | None = None,
        **options: Unpack[JobOptions],
    ) -> str:
        """Enqueue a dataclass instance for its handler and return the job's id.

        Without a ``partition_key``, the message gets the current tenant, or else the tenant ``""``.
        See :meth:`Task.enqueue` and :meth:`Task.using` for the options and the exceptions.
        """
        given = {"partition_key": partition_key, **options}
        item = message_item(message, given, self.config.max_payload_bytes)
        return self.put_all([item], on_commit=on_commit)[0]

    async def apublish(self, message: object, **options: Any) -> str:
        """Asynchronous version of :meth:`publish`."""
        return await sync_to_async(self.publish)(message, **options)

    def publish_many(
        self, messages: Iterable[object], *, on_commit: bool | None = None, **options: Any
    ) -> list[str]:
        """Enqueue messages as :meth:`put_all` does, and return their ids in order.

        Args:
            messages: Messages, or pairs such as ``(message, {"msg_id": "welcome-17"})``.
            on_commit: See :meth:`Task.enqueue`.
            options: The options for all messages, as for ``publish()``.
        """
        items = message_items(messages, options, self.config.max_payload_bytes)
        return self.put_all(items, path="messages", on_commit=on_commit)

    async def apublish_many(self, messages: Iterable[object], **options: Any) -> list[str]:
        """Asynchronous version of :meth:`publish_many`."""
        # Iterate in Django's sync thread too, because messages may come from a queryset.
        return await sync_to_async(self.publish_many)(messages, **options)

    @property
    def runnables(self) -> Mapping[str, BaseTask]:
        """The tasks and handlers that are registered in this process, by name, without aliases."""
        return self._runnables

    def resolve(self, task_name: str) -> BaseTask | None:
        """Return the task or handler with that name or alias, or None."""
        return self._runnables.get(task_name) or self._aliases.get(task_name)

    @overload
    def task(
        self, function: Callable[P, R], /, *, bind: Literal[False], **options: Any
    ) -> Task[P, R]: ...
    @overload
    def task(self, function: Callable[Concatenate[Any, P], R], /, **options: Any) -> Task[P, R]: ...
    @overload
    def task(
        self, /, *, bind: Literal[False], **options: Any
    ) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    @overload
    def task(
        self, /, **options: Any
    ) -> Callable[[Callable[Concatenate[Any, P], R]], Task[P, R]]: ...
    def task(self, function: Callable[..., Any] | None = None, /, **options: Any) -> Any:
        """Register a function as a task. Its first argument is ``self``, unless ``bind=False``.

        Use it as ``@queue.task``, or with options, as in ``@queue.task(max_retries=5)``.

        Raises:
            TypeError: An option is not supported, or the function has no ``self`` argument.
            ValidationError: An option has an invalid value.
            ValueError: The name or an alias is already registered.
        """
        checked = TaskOptions.of(options)

        def decorate(function: Callable[..., Any]) -> Task:
            task: Task = Task(self, function, checked)
            if "bind" not in checked.given:
                require_self(function, task.name)
            self._register(task)
            return task

        return decorate if function is None else decorate(function)

    @overload
    def handler(self, function: Callable[[Any], Any], /, **options: Any) -> Handler: ...
    @overload
    def handler(self, /, *, fn: Callable[[Any], Any], **options: Any) -> Handler: ...
    @overload
    def handler(self, /, **options: Any) -> Callable[[Callable[[Any], Any]], Handler]: ...
    def handler(
        self,
        function: Callable[[Any], Any] | None = None,
        /,
        *,
        fn: Callable[[Any], Any] | None = None,
        policy: RetryPolicy | None = None,
        **options: Any,
    ) -> Any:
        """Register a function as the handler for the dataclass that annotates its argument.

        Args:
            function: The function, when the decorator is used without parentheses.
            fn: The function as a keyword argument, as in liteworks.
            policy: The retry policy. Defaults to the queue's ``RETRY`` setting.
            options: Task options, such as ``time_limit``.

        Raises:
            TypeError: An option is not supported, or the argument is not annotated.
            ValidationError: An option or the policy is invalid, or a field of the dataclass
                cannot be stored as JSON.
            ValueError: The dataclass already has a handler.
        """
        if fn is not None:
            if function is not None:
                raise TypeError("Pass the handler either positionally or as fn, not both.")
            function = fn
        checked = TaskOptions.of(options)
        if policy is not None and not isinstance(policy, RetryPolicy):
            raise ValidationError(
                "policy", f"Must be a RetryPolicy or None, not {describe(policy)}."
            )

        def decorate(function: Callable[[Any], Any]) -> Handler:
            handler = Handler(self, function, checked, policy)
            self._register(handler)
            return handler

        return decorate if function is None else decorate(function)

    def _register(self, runnable: BaseTask) -> None:
        registration = Registration(runnable.function, (runnable.options, runnable.own_policy))
        names = runnable.name, *runnable.aliases
        for name in names:
            if self.resolve(name) and not registration.replaces(self._registrations[name]):
                raise ValueError(
                    f"A task or handler named {name!r} is already registered on queue "
                    f"{self.name!r}. {_CREATED_ADVICE if '<' in name else _ADVICE}"
                )
        self._registrations |= dict.fromkeys(names, registration)
        self._runnables[runnable.name] = runnable
        self._aliases |= dict.fromkeys(runnable.aliases, runnable)
