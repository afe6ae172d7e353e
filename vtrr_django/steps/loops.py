"""One call of ``iterate()``. An item is finished when the next one is requested."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from vtrr_django.exceptions import JobStopped, JobYielded, ValidationError
from vtrr_django.steps.errors import Raised, load_error
from vtrr_django.steps.exits import CodePosition, Exit, exit_of
from vtrr_django.steps.readers.base import Awaiting, LoopCall
from vtrr_django.steps.readers.choice import reader_of
from vtrr_django.steps.records import Saved, Snapshots, refuse
from vtrr_django.steps.run import Steps
from vtrr_django.steps.scopes import Scope


def _item_of(saved: Saved) -> object:
    return saved.item, saved.details.get("next_checksum")


def _final_details(saved: Saved, *names: str) -> dict[str, Any]:
    """Return the details that a reader needs to skip a finished loop."""
    return {name: saved.details[name] for name in names if name in saved.details}


class LoopConsumer:
    """A ``for`` statement, or other code that requests a loop's items.

    ``is_direct`` is whether only a ``for`` statement holds the iterator, so that leaving drops it.
    ``fetched_at`` is the instruction that requested the last item.
    """

    fetched_at: CodePosition

    def __init__(self, *, is_direct: bool) -> None:
        self.is_direct = is_direct


class Loop:
    """Runs one ``iterate()`` call: provides its items, and records its position for resuming."""

    def __init__(self, steps: Steps, name: str, items: object, chunk: int | None) -> None:
        self._steps, self._hooks, self.name, self._chunk = steps, steps.hooks, name, chunk
        with steps.refusing():
            self._scope, self._is_adopted, self._loaded = steps.claim(name, is_loop=True)
            was_empty = self._loaded and self._loaded.finished and self._loaded.total == 0
            if was_empty and self._scope.pages and type(items) is list and items:
                self._loaded = None  # The page was a poll, and has been fetched again since.
            self._saved = self._published = self._loaded or Saved(done=0)
            call = LoopCall(name, chunk, self._saved, steps.state, steps.hooks, self._scope)
            self.reader = reader_of(call, items)
        self._parent = self._scope  # The items' outer scope, which a step may be.
        self._consumer: LoopConsumer | None = None
        self._item: Scope | None = None
        self._states: Snapshots = {}
        self._exit: tuple[CodePosition, Exit, Snapshots | ValidationError] | None = None
        self._has_ended = self._awaits_commit = self._has_progressed = False
        self._can_resume = True

    def advance(self, consumer: LoopConsumer) -> Awaiting[list[Any]]:
        """Finish the current item. Return a list with the next one, or an empty list."""
        is_first = self._consumer is None
        if consumer is not self._consumer:
            self._change_consumer(consumer)
        if is_first:
            yield from self._begin()
        if self._has_ended:
            return []
        self._hooks.check()
        if self._item is not None:
            self._check_path(is_first=False)
            self._finish_item(self._item)
        self._steps.settle()
        if (yield from self.reader.has_more()):
            self._report()
            self._hooks.before_work(self._parent)
            self._item = item = Scope(self._parent, self._saved.inner, self._on_inner_change)
            self._steps.enter(item, self, is_adopted=self._is_adopted)
            if values := (yield from self.reader.read()):
                if self._hooks.saves:
                    self.reader.watch(item)
                self._check_path(is_first=True)
                return [values] if self._chunk else values
            self._finish_item(item)
        self._check_path(is_first=False)
        self._has_ended = self._has_progressed = True
        done, states = self._saved.done, self._last_states(is_finished=True)
        details = _final_details(self._saved, "saved")
        self._record(Saved(finished=True, done=done, total=done, details=details, states=states))
        self._report()
        self._hooks.after_work(self._parent)
        return []

    def _check_path(self, *, is_first: bool) -> None:
        """If an earlier run left the loop by ``return``, fail unless this run is at the same item.

        ``is_first`` is False once the loop moves past an item. That fails too, as it didn't return.
        """
        if (loaded := self._loaded) is None or not loaded.details.get("returned"):
            return
        if not is_first or _item_of(self.reader.unfinished()) != _item_of(loaded):
            refuse(
                self.name,
                "An earlier run returned from another item, and the later steps were saved for "
                "that one. Put the loop inside a step's function, and restart the job.",
            )

    def _change_consumer(self, consumer: LoopConsumer) -> None:
        """Note the code that reads the items. With two readers, the loop cannot be resumed."""
        if self._consumer is not None:
            problem = "The items are read in two places. Give them to one for statement."
            loaded = self._loaded
            if loaded is not None and not (loaded.finished and loaded.total is not None):
                refuse(self.name, f"{problem} Then restart the job.")
            self._parent.obstacle = f"Loop {self.name!r} cannot resume. {problem}"
        self._consumer, self._exit = consumer, None

    def _begin(self) -> Awaiting[None]:
        saved, started_at = self._saved, time.monotonic()
        self._parent, self._is_adopted = self._steps.current_scope(self.name)
        self._hooks.reach(self._scope, self.name)
        if saved.finished or saved.error:
            self._has_ended = True
            self.reader.pass_over()
            self._parent.restore_states((saved.error or saved).states)
            if saved.error:
                raise self._load_error(saved.error)
            return
        if self._parent.item is not self._scope.item:
            problem = "Two loops cannot advance together, as in zip(). Pass zip() to iterate()."
            refuse(self.name, problem)
        self._steps.settle()
        self._parent.restore_states(saved.states)  # The items may be part of a state() value,
        yield from self.reader.start()
        self._parent.restore_states(saved.states)  # or come from a generator that changes one.
        if saved.done:
            self._hooks.extend_turn(time.monotonic() - started_at)
        position = self.reader.position
        self._states = self._parent.begin_states(is_new_work=not position.inner)
        states = {**saved.states, **self._parent.passed_states(self._states)}
        self._saved = self._published = replace(position, states=states)

    def _load_error(self, saved: Saved) -> Exception:
        with self._steps.refusing():
            return load_error(self.name, saved)

    def _finish_item(self, item: Scope) -> None:
        states: Snapshots = {}
        if self._states:
            states = item.end_states(self._states, is_finished=True, is_last=False)
            self._states = {**self._states, **states}
            if self._saved.inner and self._loaded and self._saved.done == self._loaded.done:
                self._states = self._parent.begin_states()  # New work follows the resumed item.
        if item.saved:
            self._steps.check_reached(item)
        item.is_finished = self._has_progressed = self._can_resume = True
        self._item = None
        self._steps.exit(item)
        self.reader.finish()
        self.reader.position.states = states
        self._record(self.reader.position)

    def _last_states(self, *, is_finished: bool) -> Snapshots:
        if (scope := self._item) is None:
            scope = Scope(self._parent, {})
            scope.is_concurrent = self._is_adopted or bool(self._steps.scopes_in(self._parent))
        return scope.end_states(self._states, is_finished=is_finished, is_last=True)

    def _unfinished(self, inner: Mapping[str, Saved]) -> Saved:
        saved = self._saved
        return replace(
            self.reader.unfinished(), inner=inner, states=saved.states, error=saved.error
        )

    def _on_inner_change(self, inner: Mapping[str, Saved]) -> None:
        self._update(self._unfinished(inner))

    def can_resume(self) -> bool:
        """Return False if the current item cannot be reread, or the job may have left the loop."""
        consumer = self._consumer
        if consumer is None or not consumer.is_direct or consumer.fetched_at.is_in_generator:
            return False
        self._can_resume = self._can_resume and self.reader.can_resume()
        if (saved := self._unfinished(self._saved.inner)).details != self._saved.details:
            self._update(saved)
        return self._can_resume

    def close(self) -> None:
        """Leave the current item unfinished."""
        if (item := self._item) is not None and not item.was_left:
            item.was_left = True
            self._steps.open_scopes.pop(item, None)
            saved = self._unfinished(self._saved.inner)
            # Saving the same position again would count as progress.
            self._record(saved if saved.item != self._saved.item else self._saved)

    def fail(self, error: BaseException) -> None:
        """End the loop after requesting an item has raised ``error``."""
        self.close()
        self.reader.release()
        was_running, self._has_ended = not self._has_ended, True
        if not was_running or isinstance(error, (JobStopped, JobYielded)):
            return
        if isinstance(error, ValidationError):
            self._hooks.refuse(error)
            return
        with self._steps.refusing():
            self._record_error(error, self._last_states(is_finished=False))

    def leave(self, consumer: LoopConsumer, place: CodePosition) -> None:
        """Note where an iterator was dropped. This runs in ``__del__()``, so it must not raise."""
        if consumer is self._consumer and self._item is not None and not self._item.was_left:
            self.close()
            kind = exit_of(consumer.fetched_at, place)
            try:
                self._exit = place, kind, self._last_states(is_finished=kind is Exit.BREAK)
            except ValidationError as error:
                self._exit = place, kind, error
            self._steps.left_loops.append(self)

    def settle(self, errors: Sequence[BaseException]) -> None:
        """Record whether the loop was left by ``break``, an exception or ``return``."""
        if self._exit is None or self._item is None:
            return
        place, kind, states = self._exit
        if isinstance(states, ValidationError):
            raise states
        saved = self._unfinished(self._saved.inner)
        if kind is Exit.BREAK:
            self._item.is_finished = self._has_progressed = True
            details = _final_details(saved, "length", "saved")
            self._update(Saved(finished=True, done=saved.done, details=details, states=states))
        elif causes := [error for error in errors if place.has_raised(error)]:
            self._saved = saved
            self._record_error(causes[0], states)
        else:
            if kind is Exit.RETURN:  # A crash or a time limit can still cause a later run.
                self._update(replace(saved, details={**saved.details, "returned": True}))
            self._parent.obstacle = (
                f"Loop {self.name!r} was left without break, so a later run would repeat its last "
                "item. Use break, catch exceptions inside the item, or put the loop inside a step."
            )

    def _record_error(self, error: BaseException, states: Snapshots) -> None:
        raised = Raised(self.name, error, states)
        self._steps.raised.append((self._parent, raised))
        if raised.saved.value:
            self._update(replace(self._saved, error=raised.saved, is_legacy=False))

    def _record(self, saved: Saved) -> None:
        """Make ``saved`` the place to resume the loop, once open transactions have committed."""
        self._saved = saved
        if not self._awaits_commit:
            self._awaits_commit = True
            self._steps.after_commit(self._parent, self._publish)

    def _update(self, saved: Saved) -> None:
        """Make ``saved`` the place to resume the loop, now or with a pending :meth:`_record`."""
        self._saved = saved
        if not self._awaits_commit:
            self._publish()

    def _publish(self) -> None:
        self._awaits_commit = False
        if (saved := self._saved) is not self._published:
            self._published = saved
            self._scope.put(self.name, saved)
        if self._has_progressed:
            self._steps.state.has_progressed = True

    def _report(self) -> None:
        if self._scope.item is self._steps.state:
            self._hooks.report(self._saved.done or 0, self._saved.total, self.name)
