"""``FairBackend``: enqueue Django's tasks as jobs, and read their results."""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured, SuspiciousOperation
from django.utils import timezone
from django.utils.inspect import func_accepts_kwargs, func_supports_parameter

from vtrr_django import conf
from vtrr_django.backend.compat import DEFAULT, calling_package, framework_of, get_framework
from vtrr_django.backend.metadata import import_task, is_reloaded, load_task
from vtrr_django.backend.results import new_result, normalized_contents, stored_result, update
from vtrr_django.backend.target import DjangoTarget
from vtrr_django.backend.task import FairTask, fair_class, with_options
from vtrr_django.conf import get_settings
from vtrr_django.conf.task_backends import declared_queues, outdated_backport
from vtrr_django.db.store import Store
from vtrr_django.domain.context.current_tenant import new_job_tenant
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.payloads.payload import check_arguments, read_metadata
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import (
    ConfigurationError,
    UnknownQueueError,
    ValidationError,
)
from vtrr_django.queues.enqueuing.enqueue import enqueue
from vtrr_django.queues.enqueuing.insertion import Exempt
from vtrr_django.queues.queue import Queue, get_queue

_INSTALL_HINT = 'Add "vtrr_django" to INSTALLED_APPS and run "manage.py migrate".'

_HINT = slice(15, 18)
"""The first 12 random bits of a UUIDv7. The remaining 62 keep ids unique."""


class FairBackend(DEFAULT.BaseTaskBackend):  # type: ignore[misc,name-defined]
    """Stores each task in the queue of its ``queue_name``, which is fair between tenants.

    Django creates one instance for each thread, possibly before the apps are ready. On Django 6,
    the django-tasks backport creates its own, which declares tasks of the backport's class.
    """

    task_class: Any = FairTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True
    supports_tenants = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        self.alias = alias
        self.options = params.get("OPTIONS", {})
        self._params = params
        self._framework, self._package = DEFAULT, calling_package()
        if self._package == DEFAULT.package:
            return
        if outdated_backport():
            task_class = _declare_outdated_task
        else:
            self._framework = get_framework(self._package)
            self._framework.BaseTaskBackend.register(FairBackend)
            task_class = fair_class(self._framework.base.Task)
        if self.task_class is FairTask:  # A subclass may have its own.
            self.task_class = task_class

    @property
    def queues(self) -> Collection[str]:
        """The valid values of ``queue_name``. Without ``QUEUES``, those are all of ``VTRR``'s."""
        if (declared := declared_queues(self._params)) is not None:
            return set(declared)
        try:
            return set(conf.queue_names(getattr(settings, "VTRR", {})))
        except ConfigurationError:
            return set()  # The system checks report this. Importing a task must not fail.

    def validate_task(self, task: Any) -> None:
        """Apply the rules of the task's own package, and raise its ``InvalidTask``."""
        framework_of(task).BaseTaskBackend.validate_task(self, task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Store a job for the task and return its ``TaskResult``.

        Raises:
            InvalidTask: The task is invalid, or a worker could not import it.
            TypeError: An argument has a type that JSON doesn't support.
            ValidationError: An argument cannot be stored for another reason, such as NaN.
            DuplicateJobError: The tenant has used the ``msg_id`` for another task.
            QuotaExceeded: The tenant has reached its ``PARTITION_BACKLOG``.
            StoreUnavailable: The database or Redis is unavailable.
        """
        self.validate_task(task)
        _check_call(task, kwargs)
        queue, key = get_queue(task.queue_name), getattr(task, "partition_key", None)
        key = (new_job_tenant() if key is None else key) or ""
        fresh_id, max_bytes = _new_result_id(queue.name), queue.config.max_payload_bytes
        check_arguments(args, kwargs, normalized_contents, max_bytes=max_bytes)
        now = timezone.now()
        task = with_options(task, backend=self.alias, partition_key=key or None)
        result = new_result(task, fresh_id, args, kwargs, now)
        target, queue.has_django_tasks = DjangoTarget(queue, result), True
        [job_id] = enqueue(
            queue,
            [target.item | {"partition_key": key}],
            runnable=target.runnable,
            adjust=lambda job: target.prepare(job._replace(id=fresh_id), now),
            exempt=Exempt.TASK_ENQUEUED,  # Django expects it before the commit, with this result.
        )
        if job_id != fresh_id:
            update(result, id=job_id)
            first = queue.find(job_id)  # It may be waiting for a commit, or have expired.
            return self._result(first) or result
        framework_of(task).signals.task_enqueued.send_robust(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        """Return the current ``TaskResult`` of a job.

        Raises:
            TaskResultDoesNotExist: The id is unknown or malformed, or the result has expired.
            ImportError: The task no longer exists.
            SuspiciousOperation: The job's task name leads to something other than a task.
        """
        try:
            job = _find_job(str(result_id))
        except ValidationError:
            job = None
        if (result := self._result(job)) is None:
            raise self._framework.exceptions.TaskResultDoesNotExist(result_id)
        return result

    def _result(self, job: JobStatus | None) -> Any:
        """Return the job's ``TaskResult``, unless it has expired or is not a Django task's."""
        if job is None or (job.status == "completed" and not job.has_result):
            return None
        if (metadata := read_metadata(job.payload)) is None:
            return None
        task = load_task(job.queue, job, metadata, self.alias)
        return stored_result(task, job, datetime.fromisoformat(metadata["enqueued_at"]))

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Run the system checks of this backend, once even if both packages call this."""
        return _check_backend(self.alias, self._params) if self._package == DEFAULT.package else []


def _declare_outdated_task(**fields: Any) -> FairTask:
    """Let an old backport declare Django's tasks, which is possible from django-tasks 0.10."""
    if "enqueue_on_commit" in fields:
        raise ImportError(outdated_backport())
    return FairTask(**fields)


def _check_call(task: Any, kwargs: Mapping[str, Any]) -> None:
    if not apps.is_installed("vtrr_django"):
        raise ImproperlyConfigured(f"FairBackend needs its app. {_INSTALL_HINT}")
    if "partition_key" in kwargs and not (
        func_accepts_kwargs(task.func) or func_supports_parameter(task.func, "partition_key")
    ):
        raise TypeError(
            f"{task.name}() has no partition_key argument. To set the tenant, call "
            f"{task.name}.using(partition_key=...).enqueue(...)."
        )
    try:
        declared = import_task(task.module_path)
    except (ImportError, SuspiciousOperation) as error:
        raise framework_of(task).InvalidTask(
            f"A worker could not import the task {task.module_path}. Define it with @task at the "
            "top level of a module."
        ) from error
    if declared.func is not task.func and not is_reloaded(task, declared):
        raise framework_of(task).InvalidTask(
            f"Two different functions have the path {task.module_path}, so a worker would run the "
            "other one. Define each task with its own def and name, at the top level of a module."
        )


def _new_result_id(queue: str) -> str:
    """Return a job id that hints at its queue, so that finding it usually takes one query."""
    job_id = new_job_id()
    return job_id[: _HINT.start] + _hint(queue) + job_id[_HINT.stop :]


def _find_job(job_id: str) -> JobStatus | None:
    """Search all queues, because ``get_result()`` only has an id.

    Raise ValidationError if the id is malformed.
    """
    return next(filter(None, (queue.find(job_id) for queue in _queues(job_id))), None)


def _queues(job_id: str) -> Iterator[Queue]:
    """Yield the hinted queue, then the other configured ones, then those that were removed."""
    from vtrr_django.engines.shared.find import used_queues  # noqa: PLC0415 - it imports models

    configs = get_settings().queues
    yield from map(get_queue, sorted(configs, key=lambda name: _hint(name) != job_id[_HINT]))
    for alias in dict.fromkeys(config.database for config in configs.values()):
        for name in used_queues(Store(alias)):
            if name not in configs and _hint(name) == job_id[_HINT]:
                yield Queue(name, QueueConfig(database=alias, result_ttl=None))


def _hint(queue: str) -> str:
    return f"{zlib.crc32(queue.encode()) & 0xFFF:03x}"


def _check_backend(alias: str, params: Mapping[str, Any]) -> list[checks.CheckMessage]:
    """E018: The app is not installed. E019: ``QUEUES`` is invalid. W009: ``OPTIONS`` is ignored."""
    path = f"settings.TASKS[{alias!r}]"
    if not apps.is_installed("vtrr_django"):
        hint = _INSTALL_HINT
        return [checks.Error("FairBackend needs its app.", hint=hint, obj=path, id="vtrr.E018")]
    hint = "List only queues from VTRR['QUEUES'], or remove QUEUES to allow all of them."
    messages: list[checks.CheckMessage] = [
        checks.Error(problem, hint=hint, obj=f"{path}['QUEUES']", id="vtrr.E019")
        for problem in _queue_problems(params)
    ]
    if params.get("OPTIONS"):
        message, hint = "FairBackend has no OPTIONS.", "Configure its queues in settings.VTRR."
        messages.append(checks.Warning(message, hint=hint, obj=path, id="vtrr.W009"))
    return messages


def _queue_problems(params: Mapping[str, Any]) -> list[str]:
    names, problems = declared_queues(params), []
    if names is None and "QUEUES" in params:
        return [f"QUEUES must be a list of queue names, not {params['QUEUES']!r}."]
    with suppress(ConfigurationError):  # vtrr.E001 reports this.
        for name in names or ():
            try:
                conf.get_config(name)
            except UnknownQueueError as error:
                problems.append(str(error))
    return problems
