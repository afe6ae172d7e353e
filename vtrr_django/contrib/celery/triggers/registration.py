"""Register a queue's tasks with Celery."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from functools import cache
from types import SimpleNamespace
from typing import Any

from celery import Task as CeleryTask
from celery.exceptions import CeleryError, Reject
from celery.utils.functional import firstmethod
from django.apps import apps
from django.utils.module_loading import import_string

from vtrr_django.conf import get_settings
from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.internals import current_app, on_every_app, rebuild_tracer
from vtrr_django.contrib.celery.triggers import reclaim
from vtrr_django.contrib.celery.triggers.dispatch import TriggerSender
from vtrr_django.contrib.celery.triggers.request import TriggerRequest
from vtrr_django.contrib.celery.triggers.task import (
    ProgressMixin,
    SharedTrigger,
    TriggerTask,
    make_run_method,
)
from vtrr_django.domain.job import LeasedJob
from vtrr_django.exceptions import (
    Discard,
    JobExpired,
    JobStopped,
    QuotaExceeded,
    Retry,
    Snooze,
    ValidationError,
)
from vtrr_django.execution.logs import Outage
from vtrr_django.execution.outcomes import FATAL_EXCEPTIONS
from vtrr_django.execution.run import MOVED_TASK_ADVICE
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues, known_queues
from vtrr_django.queues.schedules.beat_tasks import shared_trigger
from vtrr_django.tasks.discovery import load_tasks
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.tasks.task import BaseTask, Task

_NEVER_AUTORETRIED = (
    *(Snooze, Discard, Retry, Reject, ValidationError, *FATAL_EXCEPTIONS),
    QuotaExceeded,  # If the job cannot wait for room, the runner applies autoretry_for.
)
_LIMITS = ("time_limit", "soft_time_limit")
_CELERY_OPTIONS = (
    *("max_retries", "default_retry_delay", "autoretry_for", "dont_autoretry_for", "retry_kwargs"),
    *("retry_backoff", "retry_backoff_max", "retry_jitter", *_LIMITS),
)


class CeleryDispatcher(TriggerSender):
    """The ``Dispatcher`` of a queue that has a ``CELERY_QUEUE``.

    ``periodic`` adds the reclaim task to ``beat_schedule``. That is the default unless
    django-celery-beat is installed, where the entry would overwrite edits made in the admin.
    """

    def __init__(self, queue: Queue, app: Any = None, *, periodic: bool | None = None) -> None:
        super().__init__(queue, app)
        self._periodic = periodic
        self._trigger: str | None = None  # Set only after registration has finished.
        self._discovered = False

    def attach(self) -> None:
        """Register the queue's tasks on its app, or on all current and future apps."""
        first, *others = self._queue.runnables
        if self._app is not None:
            self._register_on(self._app)
        else:
            on_every_app(self._register_on)
        self._trigger = shared_trigger(self._queue.name) if others else first

    def _register_on(self, app: Any) -> None:
        if self._queue.declared_config.celery_queue is None:
            return  # A test has changed the settings.
        register_shared_trigger(app, self._queue)
        runnables = list(self._queue.runnables.values())
        for runnable in runnables:
            register(app, self._queue, runnable)
            register_aliases(app, runnable)
            if len(runnables) > 1:
                restore_limits(app.tasks[runnable.name], runnable)
        periodic = self._periodic
        if periodic is None:
            periodic = not apps.is_installed("django_celery_beat")
        reclaim.register(app, self._queue, periodic=periodic)

    def task(self) -> Any:
        if self._trigger is None:
            self._queue.attach()
        if self._trigger is None and not self._discovered:
            # A command may not have imported the task, but a trigger needs its name.
            load_tasks()
            self._discovered = get_settings().django_tasks
        if self._trigger is None and get_settings().django_tasks:
            register_django_tasks(self.app, self._queue)
            return self.app.tasks[shared_trigger(self._queue.name)]
        if self._trigger is None:
            raise CeleryError(
                f"No task is registered on queue {self._queue.name!r}. Define one with "
                "@queue.task in the tasks.py of an installed app, or import the module that "
                f"defines it. {MOVED_TASK_ADVICE}"
            )
        if self._queue.has_django_tasks:
            _warn_of_rate_limit(self.app.tasks[self._trigger])
            return self.app.tasks[shared_trigger(self._queue.name)]
        return self.app.tasks[self._trigger]

    def task_of(self, job: LeasedJob, app: Any) -> Any:
        if job.metadata is not None:
            self._queue.has_django_tasks = True
            return register_django_tasks(app, self._queue)
        runnable = self._queue.resolve(job.task_name)
        task = None if runnable is None else app.tasks.get(runnable.name)
        return task if getattr(task, "vtrr_queue", None) is self._queue else None


@cache
def _warn_of_rate_limit(task: Any) -> None:
    if task.rate_limit and not task.is_shared_trigger:
        logger.warning(
            "The rate_limit of task %s doesn't apply, because Django tasks share its queue. Give "
            "it its own queue, or set the queue's RATE.",
            task.name,
        )


def register_polled_tasks(sender: Any, **kwargs: Any) -> None:
    """Let a Celery worker convert messages for tasks that have moved to ``vtrr_worker``.

    Celery discards a message if its task is not registered.
    """
    for queue in all_queues():
        if queue.config.celery_queue is None:
            for task in queue.runnables.values():
                if isinstance(task, Task) and task.name not in sender.app.tasks:
                    register(sender.app, queue, task)
                    for alias in task.aliases:
                        sender.app.tasks.setdefault(alias, sender.app.tasks[task.name])


def register_in_spawned_process(sender: str | None, **kwargs: Any) -> None:
    """Repeat :func:`register_polled_tasks` in a pool process that has not inherited its tasks."""
    app = current_app()
    known = set(app.tasks)
    register_polled_tasks(SimpleNamespace(app=app))
    for name in app.tasks.keys() - known:
        rebuild_tracer(app.tasks[name], sender or "")


def register_shared_trigger(app: Any, queue: Queue) -> None:
    """Register the trigger for several tasks. Other processes may have more tasks than this one."""
    name = shared_trigger(queue.name)
    if name not in app.tasks:
        run = make_run_method(queue, BaseTask(queue, name, TaskOptions()))
        app.task(run, name=name, base=SharedTrigger, bind=True, shared=False, vtrr_queue=queue)


def register_django_tasks(app: Any, queue: Queue) -> Any:
    """Register and return the Celery task that gives a queue's Django tasks the app's hooks."""
    name = f"vtrr_queue.tasks.{queue.name}"  # Some triggers of 0.6.0 have this name.
    if name not in app.tasks:
        register(app, queue, BaseTask(queue, name, TaskOptions()))
        register_shared_trigger(app, queue)
        reclaim.register(app, queue, periodic=not apps.is_installed("django_celery_beat"))
    return app.tasks[name]


def register(app: Any, queue: Queue, runnable: BaseTask) -> None:
    """Register a queue's task on an app, unless it is already registered."""
    registered = app.tasks.get(runnable.name) if app.finalized else None
    if registered is not None:
        if getattr(registered, "vtrr_queue", None) is not queue:
            raise ValueError(
                f"A Celery task named {runnable.name!r} is already registered: {registered!r}. "
                "Rename one of them."
            )
        return

    # Options that were not specified come from the base class, except these two.
    names = runnable.options.given & {*_CELERY_OPTIONS} | {"acks_late", "reject_on_worker_lost"}
    options = {name: getattr(runnable.options, name) for name in names}
    for name in _LIMITS:
        if limit := getattr(runnable, name):  # It may come from the queue's settings.
            options[name] = limit
    base = make_task_class(runnable.options.base or app.Task)
    options["retry_kwargs"] = RetryKwargs(
        options.get("retry_kwargs") or getattr(base, "retry_kwargs", None) or {}
    )
    excluded = options.pop("dont_autoretry_for", getattr(base, "dont_autoretry_for", ()))
    app.task(
        make_run_method(queue, runnable),
        name=runnable.name,
        base=base,
        # Celery doesn't log these as errors.
        throws=(*getattr(base, "throws", ()), Discard, JobExpired, JobStopped),
        dont_autoretry_for=(*excluded, *_NEVER_AUTORETRIED),
        vtrr_excluded=tuple(excluded),
        bind=True,
        shared=False,
        vtrr_queue=queue,
        vtrr_outage=Outage(
            f"converting Celery messages for {runnable.name}", {"queue": queue.name}
        ),
        **options,
    )


def register_aliases(app: Any, runnable: BaseTask) -> None:
    """Let a registered task receive the messages that name its aliases."""
    task = app.tasks[runnable.name]
    for alias in runnable.aliases:
        if any(alias in q.runnables and q.declared_config.celery_queue for q in known_queues()):
            continue  # The task has moved to that queue, which gets the messages with its name.
        if alias not in app.tasks:
            app.tasks[alias] = task
            app.tasks[task.name] = app.tasks.pop(task.name)  # Celery logs a task's last name.
        elif app.tasks[alias] is not task:
            raise ValueError(
                f"Task {runnable.name!r} has the alias {alias!r}, but a Celery task with that name "
                f"is already registered: {app.tasks[alias]!r}. Remove one of them."
            )


def restore_limits(task: Any, runnable: BaseTask) -> None:
    """Prefer a task's own time limits to those in ``task_annotations["*"]``."""
    annotated = firstmethod("annotate")(task.app.annotations, task) or {}
    for name in _LIMITS:
        if limit := getattr(runnable.options, name):
            setattr(task, name, annotated.get(name, limit))


def make_task_class(base: Any) -> Any:
    """Return a subclass of the project's task class that runs triggers."""
    if not (isinstance(base, type) and issubclass(base, CeleryTask)):
        raise TypeError(f"The base option must be a subclass of celery.Task, not {base!r}.")
    if issubclass(base, TriggerTask):
        return base
    body: dict[str, Any] = {"abstract": True, "__module__": base.__module__}
    request: Any = getattr(base, "Request")  # noqa: B009 - mypy sees no attribute there
    if isinstance(request, str):
        request = import_string(request.replace(":", "."))
    if not issubclass(TriggerRequest, request):
        body["Request"] = type("TriggerRequest", (TriggerRequest, request), {"is_custom": True})
    return type(f"VTRR{base.__name__}", (TriggerTask, base, ProgressMixin), body)


class RetryKwargs(Mapping[str, Any]):
    """A task's ``retry_kwargs``, where writes are local to the thread.

    Before 5.7, Celery writes each job's countdown into this mapping, although it is shared by all
    jobs and by tasks with the same base class.
    """

    def __init__(self, defaults: Mapping[str, Any]) -> None:
        self._defaults = dict(defaults)
        self._local = threading.local()

    def copy(self) -> dict[str, Any]:
        return {**self._defaults, **vars(self._local)}

    def __setitem__(self, name: str, value: Any) -> None:
        setattr(self._local, name, value)

    def __getitem__(self, name: str) -> Any:
        return self.copy()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def __len__(self) -> int:
        return len(self.copy())
