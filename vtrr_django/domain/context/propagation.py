"""Carry context, such as a request id, from the code that enqueues a job to the job."""

from __future__ import annotations

import pkgutil
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import Context, ContextVar, copy_context
from typing import Any

from vtrr_django.domain.context import startup
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError


class Propagator:
    """Base class for the entries of ``VTRR["CONTEXT"]``. All threads share one instance.

    Attributes:
        name: The key under which the value is stored with a job.
    """

    name: str

    def capture(self) -> Any:
        """Return the value to store with new jobs, or None. It follows the rules for arguments."""
        return None

    def enqueuing(self, queue: str, task: str, count: int) -> AbstractContextManager[Any]:
        """Return a context manager that surrounds an enqueue and yields the value to store.

        ``task`` is empty if the ``count`` jobs may belong to different tasks.
        """
        return nullcontext(self.capture())

    def restore(self, value: Any) -> AbstractContextManager[object]:
        """Return a context manager that surrounds one attempt of a job.

        ``value`` is None if the job has none. The manager receives the job's error, if there was
        one, but cannot suppress it.
        """
        return nullcontext()


class _VariablePropagator(Propagator):
    def __init__(self, variable: ContextVar[Any]) -> None:
        self.name = variable.name
        self._variable = variable

    def capture(self) -> Any:
        return self._variable.get(None)

    def restore(self, value: Any) -> AbstractContextManager[object]:
        if value is not None:
            self._variable.set(value)  # Each job has its own copy of the context.
        elif self._variable in copy_context():  # It belongs to the code that runs the job.
            self._variable.set(self._default())
        return nullcontext()

    def _default(self) -> Any:
        context = Context()
        context.run(startup.inherit)
        try:
            return context.run(self._variable.get)
        except LookupError:
            return None  # A variable cannot be unset.


def check_propagators(entries: object, path: str) -> tuple[Propagator, ...]:
    """Validate the entries of the ``CONTEXT`` setting, and return a ``Propagator`` for each."""
    if not isinstance(entries, (list, tuple)):
        raise ValidationError(path, f"Must be a list, not {describe(entries)}.")
    found: dict[str, Propagator] = {}
    for index, entry in enumerate(entries):
        propagator = _propagator(entry, f"{path}[{index}]")
        if propagator.name in found:
            problem = f"Another entry already has the name {propagator.name!r}."
            raise ValidationError(f"{path}[{index}]", problem)
        found[propagator.name] = propagator
    return tuple(found.values())


def _propagator(entry: Any, path: str) -> Propagator:
    try:
        found = pkgutil.resolve_name(entry) if isinstance(entry, str) else entry
        if isinstance(found, type) and issubclass(found, Propagator):
            found = found()
    except Exception as error:
        problem = f"Could not load {entry!r}. {type(error).__name__}: {error}"
        raise ValidationError(path, problem) from error
    if isinstance(found, ContextVar):
        return _VariablePropagator(found)
    if not (isinstance(found, Propagator) and isinstance(getattr(found, "name", None), str)):
        raise ValidationError(
            path, f"Must be a ContextVar or a Propagator with a name, not {describe(found)}."
        )
    return found


def enter(stack: ExitStack, manager: AbstractContextManager[Any]) -> Any:
    """Like ``stack.enter_context()``, but the manager cannot suppress an exception."""
    own = ExitStack()
    value = own.enter_context(manager)
    stack.push(lambda *error: own.__exit__(*error) and False)
    return value


@contextmanager
def capturing(
    propagators: Sequence[Propagator], queue: str, task: str, count: int
) -> Iterator[dict[str, Any]]:
    """Surround the enqueue of ``count`` jobs, and yield each ``CONTEXT`` value by its name."""
    with ExitStack() as stack:
        values = {
            propagator.name: enter(stack, propagator.enqueuing(queue, task, count))
            for propagator in propagators
        }
        yield {name: value for name, value in values.items() if value is not None}
