"""Follow a job's exception to all those that it wraps."""

from __future__ import annotations

from collections.abc import Iterator

from vtrr_django.exceptions import Retry
from vtrr_django.execution.celery_exceptions import is_celery


def with_causes(*raised: object) -> Iterator[BaseException]:
    """Yield the exceptions and their causes, even those that ``raise ... from None`` hides."""
    pending, seen = list(raised), set()
    while pending:
        if not isinstance(error := pending.pop(), BaseException) or id(error) in seen:
            continue
        seen.add(id(error))
        yield error
        pending += [error.__cause__, error.__context__]
        if isinstance(error, BaseExceptionGroup):
            pending += error.exceptions
        elif isinstance(error, Retry) or is_celery(error, "Retry"):
            pending.append(getattr(error, "exc", None))


def drop_tracebacks(*raised: object) -> None:
    """Free a job's local variables, once its hooks and error trackers have seen them.

    The frames of a traceback often refer to its exception. Such a cycle lasts until a full garbage
    collection, which counts objects and not bytes. Clearing the frames instead would also close any
    suspended generator or coroutine that has passed the exception on.
    """
    for error in with_causes(*raised):
        BaseException.with_traceback(error, None)  # A frozen dataclass would reject an assignment.
