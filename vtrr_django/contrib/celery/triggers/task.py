"""The Celery task class that receives a queue's messages."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from celery import Task as CeleryTask
from celery.exceptions import Ignore

from vtrr_django.contrib.celery.broker import CALL, KIND, RETRIED
from vtrr_django.contrib.celery.internals import reset_call_guard
from vtrr_django.contrib.celery.times import add_time_zones
from vtrr_django.contrib.celery.triggers.calls import UNQUEUED, convert, is_call
from vtrr_django.contrib.celery.triggers.greenlets import postpone_call_if_refused
from vtrr_django.contrib.celery.triggers.request import TriggerRequest
from vtrr_django.contrib.celery.triggers.retry import RetryMixin
from vtrr_django.contrib.celery.triggers.runner import RUNNING
from vtrr_django.contrib.celery.triggers.trigger import run_trigger
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.steps import StepMethods
from vtrr_django.execution.context import report_state
from vtrr_django.queues.queue import Queue
from vtrr_django.tasks.task import BaseTask


def _running_job(task: object) -> LeasedJob | None:
    attempt = RUNNING.get()
    return attempt.job if attempt is not None and attempt.task is task else None


class _Stopping:
    """Like a property, but a project can still assign its own attribute of this name."""

    def __get__(self, task: object, kind: type | None = None) -> bool:
        return (job := _running_job(task)) is not None and job.stopping


class ProgressMixin(StepMethods):
    """The last base class of a queue's Celery task, so a project's own names take precedence."""

    stopping = _Stopping()

    def progress(self, done: float, total: float | None = None, text: str = "") -> None:
        """Report how far the job is, and raise ``JobStopped`` if it has been asked to stop."""
        if (job := _running_job(self)) is not None:
            job.progress(done, total, text)

    def _vtrr_token(self) -> str:
        return "" if (job := _running_job(self)) is None else job.token


class TriggerTask(RetryMixin):
    """The first base class of a queue's Celery task.

    Calling it runs a trigger, or converts an ordinary Celery call to a job. ``run`` is the
    project's function, which Celery wraps for ``autoretry_for`` as usual.
    """

    abstract = True
    vtrr_queue: Queue
    is_shared_trigger = False
    typing = False
    ignore_result = True
    Request = TriggerRequest
    # Celery's base class provides these.
    request_stack: Any
    name: str
    run: Any

    @property
    def shares_queue(self) -> bool:
        """Whether Celery runs this task's queue, and the queue has several tasks."""
        queue = self.vtrr_queue
        return len(queue.runnables) > 1 and queue.declared_config.celery_queue is not None

    @property
    def request(self) -> Any:
        """The current message. Unlike Celery's thread-local, this also works in an async task."""
        attempt = RUNNING.get()
        if attempt is not None and attempt.task is self and self.request_stack.top is None:
            return attempt.celery_request
        return super().request  # type: ignore[misc]

    def update_state(
        self, task_id: Any = None, state: Any = None, meta: Any = None, **kwargs: Any
    ) -> Any:
        """Report progress as under ``vtrr_worker``, and also call Celery's method."""
        if (job := _running_job(self)) is not None:
            report_state(job, None if task_id == self.request.id else task_id, meta)
        return super().update_state(task_id, state, meta, **kwargs)  # type: ignore[misc]

    def get_tenant_databases(self) -> Sequence[str]:
        """Keep tenant-schemas-celery from running any tenant's job in the schema of a trigger."""
        if not is_call(self, vars(self.request)):
            return ()
        return getattr(super(), "get_tenant_databases", tuple)()

    def __call__(self, /, *args: Any, **kwargs: Any) -> object:
        request = self.request
        if request.called_directly and (args or kwargs):
            return self.run(*args, **kwargs)
        if is_call(self, vars(request)):
            return convert(self, args, kwargs)
        if self.vtrr_queue.config.celery_queue is None:
            raise Ignore  # The queue has moved to vtrr_worker since this trigger was sent.
        run_trigger(self, kwargs.get(RETRIED))
        return None

    def call_function(self, job: LeasedJob) -> object:
        """Call the project's function, through its base class's ``__call__`` if there is one."""
        if UNQUEUED.get() is job:
            postpone_call_if_refused(self)
        call = _custom_call(type(self))
        if call is None:
            return self.run(*job.args, **job.kwargs)
        reset_call_guard(self.request)
        return call(self, *job.args, **job.kwargs)

    def apply_async(
        self, args: Any = None, kwargs: Mapping[str, Any] | None = None, **options: Any
    ) -> Any:
        """Send a message to the ``CELERY_QUEUE``, regardless of Celery's routes.

        Beat and signatures call this too. A worker converts their messages to jobs.
        """
        attempt = RUNNING.get()
        if (
            attempt is not None
            and attempt.retry_options is not None
            and options.get("task_id") == self.request.id
        ):
            attempt.retry_options.update(options)  # Most retries need no message.
            return None
        add_time_zones(options)
        options["headers"] = {KIND: CALL, **(options.get("headers") or {})}
        if celery_queue := self.vtrr_queue.config.celery_queue:
            options["queue"] = celery_queue
        return super().apply_async(args, kwargs, **options)  # type: ignore[misc]


class SharedTrigger(TriggerTask, CeleryTask):  # type: ignore[misc]
    """Receives triggers for several tasks, or Django's. It has none of the project's options."""

    is_shared_trigger = True
    acks_late = False

    @classmethod
    def annotate(cls) -> None:
        """Ignore ``task_annotations``, which apply to each job's own task."""

    @property
    def throws(self) -> tuple[type[BaseException], ...]:
        """The exceptions that the last job's task expects. Celery doesn't log them as errors."""
        return tuple(self.request.get("vtrr_throws", ()))


def _custom_call(kind: type) -> Any:
    """Return the ``__call__`` that one of the project's base classes defines, or None."""
    for base in kind.__mro__:
        if base is CeleryTask:
            return None
        if not issubclass(base, TriggerTask) and "__call__" in vars(base):
            return vars(base)["__call__"]
    return None


def make_run_method(queue: Queue, runnable: BaseTask) -> Callable[..., object]:
    """Return the Celery task's ``run()``, which calls the project's function."""

    def run(self: Any, *args: Any, **kwargs: Any) -> object:
        current = RUNNING.get()
        job = UNQUEUED.get() if current is None else current.job
        if job is None:
            raise TypeError(
                f"The Celery task {runnable.name} cannot be run directly. Enqueue a job instead."
            )
        if kwargs != job.kwargs or list(args) != job.args:  # a base class changed them
            job = replace(job, args=list(args), kwargs=kwargs)
        registered = queue.resolve(runnable.name) or runnable  # The module may have been reloaded.
        return registered.run(self, job)

    function = runnable.function
    name = getattr(function, "__name__", "")
    run.__name__ = name if name.isidentifier() else "handler"  # Celery compiles a def with it.
    run.__qualname__ = getattr(function, "__qualname__", run.__name__)
    run.__module__ = getattr(function, "__module__", run.__module__)
    run.__doc__ = getattr(function, "__doc__", None)
    return run
