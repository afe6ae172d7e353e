"""The base class of the readers, which give a loop its items from a saved position."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Generator, Iterator
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, NoReturn, TypeVar

from vtrr_django.steps.hooks import StepHooks
from vtrr_django.steps.records import Saved, refuse
from vtrr_django.steps.scopes import JobScope, Scope

T = TypeVar("T")

Awaiting = Generator[Awaitable[Any], Any, T]
"""A generator that yields awaitables, so that ``iterate()`` and ``aiterate()`` can share it."""


@dataclass
class LoopCall:
    """The arguments of an ``iterate()`` call, its saved position, and its job."""

    name: str
    chunk: int | None
    saved: Saved
    job: JobScope
    hooks: StepHooks


class ItemReader(ABC):
    """Reads an ``iterate()`` loop's remaining items. ``position`` is where a later run resumes."""

    def __init__(self, call: LoopCall, items: Any) -> None:
        self._call, self._items, self.position = call, items, replace(call.saved, is_legacy=False)
        self._current: list[Any] = []
        self._iterator: Any = None

    @abstractmethod
    def start(self) -> Awaiting[None]:
        """Go to the saved position, or raise ValidationError if the items have changed."""

    @abstractmethod
    def has_more(self) -> Awaiting[bool]:
        """Return whether there is another item or chunk. Call this once before each."""

    def read(self) -> Awaiting[list[Any]]:
        """Return the next chunk, or a list with the next item."""
        yield from ()
        return self._current[:]

    def watch(self, item: Scope) -> None:  # noqa: B027 - it is optional
        """Remember the current loop item before the job changes it. ``item`` tracks its steps."""

    @abstractmethod
    def finish(self) -> None:
        """Move :attr:`position` past the current item or chunk."""

    def unfinished(self) -> Saved:
        """Return the position, with the details that identify the current item in a later run."""
        return self._with_details(length=len(self._current))

    def obstacle(self) -> str:
        """Return why a later run could not get the current item as it was, or ""."""
        return ""

    def pass_over(self) -> None:
        """Skip a finished loop. Advance its iterator, which the job may use after the loop."""
        if isinstance(items := self._items, Iterator):
            length = self.position.details.get("length", type(items).__module__ == "itertools")
            for _ in islice(items, self._done() + length if length else 0):
                pass

    def release(self) -> None:
        """Drop the items, so that Python closes a generator as it does after a plain loop."""
        self._items = self._iterator = None

    def _length(self) -> int:
        """Return how many items to read: ``chunk``, or the earlier size of a half-done chunk."""
        if not self.position.inner:
            return self._call.chunk or 1
        length: int = self.position.details.get("length", 1) or self._call.chunk or 1
        if length > 1 and self._call.chunk is None:
            self._refuse("The job stopped inside a chunk. Pass chunk again, or restart the job.")
        return length

    def _done(self) -> int:
        return (self.position.done or 0) + len(self._current)

    def _with_details(self, **details: object) -> Saved:
        return replace(self.position, details={**self.position.details, **details})

    def _check_kind(self, kind: str) -> None:
        """Fail if the position was saved for another kind of items, as after a deployment."""
        if self.position.details.get("kind", kind) != kind:
            self._refuse_kind()
        self.position = self._with_details(kind=kind)

    def _refuse_kind(self) -> NoReturn:
        self._refuse(
            "Its position was saved for another kind of items. Use another name, or restart the "
            "job."
        )

    def _refuse(self, problem: str) -> NoReturn:
        refuse(self._call.name, problem)
