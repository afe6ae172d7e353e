"""One call of ``iterate()``. An item is finished when the next one is requested."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from vtrr_django.exceptions import JobStopped, JobYielded, ValidationError
from vtrr_django.steps.errors import Raised
from vtrr_django.steps.hooks import Checkpoint
from vtrr_django.steps.readers.base import Awaiting, LoopCall
from vtrr_django.steps.readers.choice import reader_of
from vtrr_django.steps.records import Saved, Snapshots, refuse
from vtrr_django.steps.run import Caught, Steps
from vtrr_django.steps.scopes import Scope
from vtrr_django.steps.watching.for_statement import NOT_DIRECT, Consumer, Exit
from vtrr_django.steps.watching.watch import problems

_CURE: Final = (
    "Keep its data in self.state(), or save it in each item. To write a file, open it with 'a' "
    "inside each item, or write all of it in one step"
)
_UNWATCHED: Final = "An earlier release has finished some items without saving it"
_NO_BREAK: Final = (
    "Loop {!r} was left without break, so a later run would repeat its last item. Use break, "
    "catch exceptions inside the item, or put the loop inside a step's function."
)


class Loop:
    """Runs one ``iterate()`` call: provides its items, and records its position for resuming."""

    def __init__(self, steps: Steps, name: str, items: object, chunk: int | None) -> None:
        self._steps, self._hooks, self.name, self._chunk = steps, steps.hooks, name, chunk
        with steps.refusing():
            self._scope, self._is_adopted, self._loaded = steps.claim(name, is_loop=True)
            self._saved = self._published = self._loaded or Saved(done=0, lost={})
            call = LoopCall(name, chunk, self._saved, steps.state, steps.hooks)
            self.reader = reader_of(call, items)
        self._parent = self._scope  # The items' outer scope, which a step may be.
        self._consumer: Consumer | None = None
        self._item: Scope | None = None
        self._states: Snapshots = {}
        self._has_ended = self._awaits_commit = self._has_progressed = False
        self._obstacle = ""
        self._had_worked = self._saved.done or (self._saved.finished and self._saved.total is None)
        self._lost = self._saved.lost if self._had_worked else self._saved.lost or {}

    def advance(self, consumer: Consumer) -> Awaiting[list[Any]]:
        """Finish the current item. Return a list with the next one, or an empty list."""
        if consumer is not self._consumer:
            with self._steps.refusing():
                if problem := NOT_DIRECT if self._consumer else consumer.statement.problem:
                    refuse(self.name, problem)
            self._consumer = consumer
            yield from self._begin(consumer)
        if self._has_ended:
            return []
        self._hooks.check()
        if self._item is not None:
            self._watch.compare()
            self._watch.check_rows(is_last=False)
            self._finish_item(self._item)
        self._steps.settle()
        if (yield from self.reader.has_more()):
            self._report()
            self._hooks.before_work(self._point)
            self._item = item = Scope(self._parent, self._saved.inner, self._on_inner_change)
            item.place = self.name, self._saved.done
            self._steps.enter(item, self, is_adopted=self._is_adopted)
            if values := (yield from self.reader.read()):
                if self._hooks.saves:
                    self.reader.watch(item)
                return [values] if self._chunk else values
            self._finish_item(item)
        if self._saved.done:
            self._watch.compare(is_last=True)
            self.catch_up()
        self._has_ended = self._has_progressed = True
        done, states = self._saved.done, self._last_states(is_finished=True)
        self._record(Saved(finished=True, done=done, total=done, states=states))
        self._report()
        self._hooks.after_work(self._point)
        return []

    def _begin(self, consumer: Consumer) -> Awaiting[None]:
        saved, started_at = self._saved, time.monotonic()
        self._parent, self._is_adopted = self._steps.current_scope(self.name)
        self._point = Checkpoint(self._parent, self.name, consumer.callers, is_loop=True)
        self._hooks.reach(self._scope, self.name)
        self._steps.settle()
        self._watch = self._steps.watch(self._point)
        self._steps.loops.append(self)
        self._check_lost()
        if self._had_worked:
            self._steps.finalize_errors()
        if saved.finished or saved.error:
            self._has_ended = True
            self.reader.pass_over()
            self._parent.restore_states((saved.error or saved).states)
            if saved.error:
                raise self._steps.replay(self._scope, self.name, self.name)
            return
        if self._parent.item is not self._scope.item:
            refuse(self.name, NOT_DIRECT)
        self._parent.restore_states(saved.states)  # The items may be part of a state() value,
        yield from self.reader.start()
        self._parent.restore_states(saved.states)  # or come from a generator that changes one.
        if saved.done:
            self._hooks.extend_turn(time.monotonic() - started_at)
        position = self.reader.position
        self._states = self._parent.begin_states(is_new_work=not position.inner)
        states = {**saved.states, **self._parent.passed_states(self._states)}
        self._saved = self._published = replace(position, states=states, lost=self._lost)

    def _check_lost(self) -> None:
        """Fail if skipping the finished items would lose a variable."""
        saved = self._saved
        if saved.details.get("returned"):  # An earlier release has saved this.
            saved = replace(saved, lost={"": _NO_BREAK.format(self.name)})
        elif self._lost is None:
            states = [
                one for key, one in self._parent.state_values().items() if key in saved.states
            ]
            lost = problems(self._watch.suspects(states), f"Loop {self.name!r}", _UNWATCHED)
            saved = replace(saved, lost=lost)
        self._steps.check_lost(self._point, saved)
        self._lost = self._lost and {}  # Any such variables have been renamed.

    def _problems(self, changed: Mapping[str, str]) -> dict[str, str]:
        return problems(changed, f"Loop {self.name!r}", _CURE)

    def _note_changes(self) -> None:
        """Make the variables that the watch has found a part of the loop's next record."""
        if len(self._watch.changed) > len(self._lost or ()):
            was_watched, self._lost = self._lost is not None, self._problems(self._watch.changed)
            if not was_watched:  # Earlier items may have changed them too.
                with suppress(ValidationError):  # The job still fails, after this item is saved.
                    self._steps.check_lost(self._point, Saved(lost=self._lost))

    def catch_up(self) -> None:
        """Make the comparisons that were put off, before a yield or at the end."""
        self._watch.catch_up()
        self._watch.check_rows(is_last=True)
        self._note_changes()
        if not self._awaits_commit:
            self._publish()

    def _finish_item(self, item: Scope) -> None:
        states: Snapshots = {}
        if self._states:
            states = item.end_states(self._states, is_finished=True, is_last=False)
            self._states = {**self._states, **states}
            if self._saved.inner and self._loaded and self._saved.done == self._loaded.done:
                self._states = self._parent.begin_states()  # New work follows the resumed item.
        if item.saved:
            self._steps.check_reached(item)
        item.is_finished = self._has_progressed = True
        self._item, self._obstacle = None, ""
        self._steps.exit(item)
        self.reader.finish()
        self._note_changes()
        self.reader.position.states, self.reader.position.lost = states, self._lost
        if self._steps.caught:
            self._hooks.after_commit(self._steps.finalize_errors)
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

    def obstacle(self) -> str:
        """Return why a later run could not get the current item as it was, or ""."""
        self._obstacle = self._obstacle or self.reader.obstacle()
        return self._obstacle

    def close(self) -> None:
        """Stop watching the variables, and leave the current item unfinished."""
        if self not in self._steps.loops:
            return
        self._steps.loops.remove(self)
        self._watch.catch_up()
        self._note_changes()
        self._watch.compare(is_last=True)  # This only counts if the job goes on.
        self._point.callers.clear()
        saved = self._saved
        if (item := self._item) is not None:
            item.was_left = True
            self._steps.open_scopes.pop(item, None)
            # Saving the same position again would count as progress.
            if (unfinished := self._unfinished(saved.inner)).item != saved.item:
                saved = unfinished
            self._record(saved)
        elif not self._has_ended:
            self._update(saved)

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

    def leave(self, consumer: Consumer) -> None:
        """Note where an iterator was dropped. This runs in ``__del__()``, so it must not raise."""
        if consumer is not self._consumer:
            return
        if self._item is not None and not self._item.was_left:
            end = consumer.statement.exit_of(consumer.callers[0].frame)
            try:
                states: Snapshots | ValidationError = self._last_states(is_finished=end.is_break)
            except ValidationError as error:
                states = error
            self._steps.left_loops.append(partial(self._settle, end, states))
        self.close()

    def _settle(
        self, end: Exit, states: Snapshots | ValidationError, errors: Sequence[BaseException]
    ) -> None:
        """Record whether the loop was left by ``break``, one of the ``errors`` or ``return``."""
        assert self._item is not None  # noqa: S101
        if isinstance(states, ValidationError):
            raise states
        saved = self._saved = self._unfinished(self._saved.inner)
        if end.is_break:
            self._item.is_finished = self._has_progressed = True
            self._watch.check_rows(is_last=not self._parent.is_finished)
            self._note_changes()
            self._hooks.after_commit(self._steps.finalize_errors)
            details = {"length": saved.details["length"]}
            self._update(Saved(finished=True, done=saved.done, details=details, states=states))
        elif causes := list(filter(end.has_raised, errors)):
            self._record_error(causes[0], states)
        elif end.may_be_return:
            self._set_left(True)
        else:  # The job has caught an exception that cannot be replayed.
            self._parent.obstacle = _NO_BREAK.format(self.name)
            self._steps.caught.append(Caught(self._parent, end.has_raised, self._set_left))

    def _set_left(self, is_final: bool) -> None:
        """Decide whether a later run must fail, because it could not leave the loop as this did."""
        lost = {name: problem for name, problem in (self._lost or {}).items() if name}
        self._lost = lost | {"": _NO_BREAK.format(self.name)} if is_final else lost
        self._update(self._saved)

    def _record_error(self, error: BaseException, states: Snapshots) -> None:
        raised = Raised(self.name, error, states)
        raised.saved.lost = self._problems(self._watch.changed)
        self._steps.raised.append((self._scope, self.name, raised))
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
        if self._saved.lost != self._lost:
            self._saved = replace(self._saved, lost=self._lost)
        if (saved := self._saved) is not self._published:
            self._published = saved
            self._scope.put(self.name, saved)
            self._steps.lose(self._parent, saved.lost)
        if self._has_progressed:
            self._steps.state.has_progressed = True

    def _report(self) -> None:
        if self._scope.item is self._steps.state:
            self._hooks.report(self._saved.done or 0, self._saved.total, self.name)
