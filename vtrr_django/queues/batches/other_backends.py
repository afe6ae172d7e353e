"""Include Django tasks that another backend runs at once, as ``ImmediateBackend`` does in tests."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, NamedTuple

from vtrr_django.domain.context.current_batch import OPEN_BATCH, warn_if_in_batch
from vtrr_django.domain.context.current_tenant import tenant
from vtrr_django.domain.job.batch_status import BatchStatus

_PACKAGES = ("django.tasks", "django_tasks")


class Ended(NamedTuple):
    """A task that another backend has run."""

    task_name: str
    has_succeeded: bool


class OtherResults:
    """The results of the tasks that a batch's block has passed to other backends."""

    def __init__(self) -> None:
        self.results: list[Any] = []
        self._latest: Any = None

    def add(self, result: Any) -> None:
        """Add a task that is about to run, unless the running member has enqueued it."""
        if self._latest is None or self._latest.status != "RUNNING":
            self._latest = result
            self.results.append(result)

    def outcomes(self) -> dict[str, Ended]:
        """Return the tasks that have ended, by their ids. Call this inside the block."""
        for result in self.results:
            if not result.is_finished:
                warn_if_in_batch(result.task.module_path, "its backend is not FairBackend")
        return {
            one.id: Ended(one.task.module_path, one.status == "SUCCESSFUL")
            for one in self.results
            if one.is_finished
        }


def watch_other_backends() -> None:
    """Report tasks to the open batch, for each package of the Tasks framework that is in use."""
    for package in _PACKAGES:
        if package in sys.modules:
            import_module(f"{package}.signals").task_enqueued.connect(_on_enqueued)


def _on_enqueued(sender: type, task_result: Any, **kwargs: Any) -> None:
    if (batch := OPEN_BATCH.get()) and batch.is_open and has_other_backend(task_result.task):
        batch.others.add(task_result)


def has_other_backend(task: Any) -> bool:
    """Return whether a Django task uses a backend other than ``FairBackend``."""
    return not hasattr(task.get_backend(), "supports_tenants")


def runs_immediately(task: Any) -> bool:
    """Return whether a value is a Django task that uses either package's ``ImmediateBackend``."""
    backend = task.get_backend() if hasattr(task, "module_path") else None
    modules = (sys.modules.get(f"{package}.backends.immediate") for package in _PACKAGES)
    return any(isinstance(backend, module.ImmediateBackend) for module in modules if module)


def call_back(task: Any, batch: BatchStatus, kwargs: dict[str, Any]) -> None:
    """Run a finished batch's callback on its own backend, outside any enclosing batch."""
    token = OPEN_BATCH.set(None)
    try:
        with tenant(batch.partition_key):
            task.enqueue(batch.summary(), **kwargs)
    finally:
        OPEN_BATCH.reset(token)
