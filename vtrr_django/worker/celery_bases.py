"""Find tasks whose ``base`` option is skipped, because only Celery uses it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from vtrr_django.execution.logs import logger
from vtrr_django.execution.source import JobSource

HINT = "Move the class's code into the task, or its tenant setup to a local queue's TENANT_SCOPE."


def skipped_bases(source: JobSource) -> Iterator[str]:
    """Yield a message for each base class of a queue's tasks that is not Celery's own."""
    tasks: dict[str, list[str]] = {}
    for task in source.runnables.values():
        base = task.options.base
        if isinstance(base, type) and not base.__module__.startswith("celery."):
            tasks.setdefault(f"{base.__module__}.{base.__qualname__}", []).append(task.name)
    for base, names in tasks.items():
        yield (
            f"Only Celery uses base={base}. Other workers of queue {source.name!r} run these tasks "
            f"without its methods and options: {', '.join(names)}."
        )


def log_skipped_bases(sources: Iterable[JobSource]) -> None:
    """Warn about each ``base=`` class of these queues' tasks, because only Celery uses it."""
    for source in sources:
        for message in skipped_bases(source):
            logger.warning("%s %s", message, HINT, extra={"queue": source.name})
