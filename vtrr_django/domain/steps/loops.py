"""The iterators that ``iterate()`` and ``aiterate()`` return."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import replace
from opcode import opname
from typing import Any, Protocol, Self

from asgiref.sync import sync_to_async

from vtrr_django.domain.steps.items import Item, reader_of
from vtrr_django.domain.steps.keeper import Keeper
from vtrr_django.domain.steps.state import Saved, Scope, State
from vtrr_django.exceptions import ValidationError

_ITEMS: ContextVar[tuple[tuple[State, Scope], ...]] = ContextVar("vtrr_items", default=())
"""The items that this thread or asyncio task has entered. A direct call has its own state."""


def current_scope(state: State) -> Scope:
    """Return the innermost item of a job that is still open, or else the job."""
    for own, scope in reversed(_ITEMS.get()):
        if own is state and scope.is_open:
            return scope
    return state


class Owner(Protocol):
    """The run that a loop belongs to. See ``calls.Steps``."""

    state: State
    keeper: Keeper
    broken: list[Loop]
    open_loops: list[Loop]

    def before_work(self) -> None: ...
    def after_work(self) -> None: ...


class Loop:
    """One call of ``iterate()``. An item is finished when the next one is requested."""

    def __init__(self, owner: Owner, name: str, items: object) -> None:
        self._owner, self._keeper, self.name = owner, owner.keeper, name
        self.reader = reader_of(name, items, owner.state)
        self._scope = current_scope(owner.state)
        self._saved = self._scope.claim(name, is_loop=True) or Saved(done=0)
        self._item: Item | None = None
        self._inner: Scope | None = None
        self._has_begun = self._awaits_commit = self._has_progressed = False
        self._can_resume: bool | None = None
        self._is_closed = self._saved.finished

    def fetch(self) -> list[Any]:
        """Finish the current item. Return what the reader fetches next, or an empty list."""
        try:
            return [self.reader.fetch()] if self._advance() else []
        except StopIteration as error:  # It must not look like the end of the items.
            raise RuntimeError(f"The function of {self.name!r} raised StopIteration.") from error

    def _advance(self) -> bool:
        if self._is_closed:
            return False
        self._keeper.check()
        if not self._has_begun:
            self._begin()
        if self._item is not None:
            cursor, done = self._item.cursor, (self._saved.done or 0) + 1
            self._leave_item()
            total = self._saved.total and max(self._saved.total, done)
            self._has_progressed = True
            self._record(Saved(cursor, done=done, total=total, end=self._saved.end))
        if not self.reader.has_more():
            self.close()
            self.finish(self._saved.done)
            self._report()
            self._owner.after_work()
            return False
        self._report()
        self._owner.before_work()
        return True

    def _begin(self) -> None:
        if current_scope(self._owner.state) is not self._scope:
            raise ValidationError(
                f"step {self.name!r}",
                "Two loops cannot advance together, as in zip(). Iterate over a range of indexes.",
            )
        self._has_begun, self._saved = True, self.reader.start(self._saved)
        self._owner.open_loops.append(self)

    def enter(self, fetched: object) -> Any:
        """Begin the item that the reader has fetched, and return it."""
        self._item = item = self.reader.item(fetched)
        inner = self._saved.inner if item.key == self._saved.item else {}
        self._inner = scope = Scope(inner, self._on_inner_change)
        outer = [entered for entered in _ITEMS.get() if entered[1].is_open]
        _ITEMS.set((*outer, (self._owner.state, scope)))
        return item.value

    def _on_inner_change(self, name: str) -> None:
        if (item := self._item) is not None and (scope := self._inner) is not None:
            inner = dict(scope.saved)
            self._record(replace(self._saved, item=item.key, inner=inner))

    def _leave_item(self) -> None:
        if self._inner is not None:
            self._inner.is_open = False
        self._item = self._inner = self._can_resume = None

    def can_resume(self) -> bool:
        """Return False if yielding would abandon the current item, because its row is gone."""
        if self._item is not None and self._can_resume is not False:
            self._can_resume = self.reader.can_resume(self._item)
        return self._can_resume is not False

    def close(self, *, is_break: bool = False) -> None:
        """End the loop in this run. After a break, it is finished once the job goes on."""
        if (item := self._item) is not None:
            if is_break:
                self._owner.broken.append(self)
            if item.key != self._saved.item:
                self._record(replace(self._saved, item=item.key, inner={}))
        if self in self._owner.open_loops:
            self._owner.open_loops.remove(self)
        self._is_closed = True
        self._leave_item()

    def finish(self, total: int | None = None) -> None:
        """Make later runs skip the loop."""
        self._has_progressed = True
        self._record(Saved(finished=True, done=self._saved.done, total=total))

    def _record(self, saved: Saved) -> None:
        self._saved = saved
        if not self._awaits_commit:
            self._awaits_commit = True
            self._keeper.after_commit(self._publish)

    def _publish(self) -> None:
        self._awaits_commit = False
        self._scope.put(self.name, self._saved)
        if self._has_progressed:
            self._owner.state.has_progressed = True

    def _report(self) -> None:
        if self._scope is self._owner.state:
            self._keeper.report(self._saved.done or 0, self._saved.total, self.name)


class _Iterator:
    _loop: Loop | None = None

    def __del__(self) -> None:
        """Close the loop when the ``for`` statement discards its iterator.

        Python doesn't tell an iterator why, but only ``break`` and ``return`` do it with an
        instruction of their own. In any other case, the next run continues with the same item.
        """
        frame = sys._getframe().f_back
        instruction = "" if frame is None else opname[frame.f_code.co_code[frame.f_lasti]]
        if self._loop is not None:
            self._loop.close(is_break=instruction in ("POP_TOP", "POP_ITER"))


class Items(_Iterator):
    """The items of ``iterate()``."""

    _loop: Loop

    def __init__(self, loop: Loop) -> None:
        self._loop = loop

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        loop = self._loop
        try:
            if found := loop.fetch():
                return loop.enter(*found)
        except BaseException:
            loop.close()
            raise
        raise StopIteration

    def __length_hint__(self) -> int:
        """Refuse ``list()`` and ``sorted()``, which would finish items before their work."""
        raise ValidationError(
            f"step {self._loop.name!r}",
            "An item counts as finished when the next one is requested. Use iterate() in a for "
            "statement, instead of collecting its items.",
        )


class AsyncItems(_Iterator):
    """The items of ``aiterate()``. Creating the loop may read the state, so that is deferred."""

    def __init__(self, create: Callable[[], Loop]) -> None:
        self._create = create

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        self._loop = loop = self._loop or await sync_to_async(self._create)()
        try:
            if found := await sync_to_async(loop.fetch)():
                [fetched] = found
                return loop.enter(await fetched if loop.reader.awaits(fetched) else fetched)
        except BaseException:
            loop.close()
            raise
        raise StopAsyncIteration
