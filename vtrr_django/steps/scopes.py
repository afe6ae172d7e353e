"""Scopes are the namespaces of steps: a job, an item of a loop, or a step's function."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Final

from vtrr_django.domain.payloads.payload import encode_result
from vtrr_django.exceptions import ValidationError
from vtrr_django.steps.errors import for_retry
from vtrr_django.steps.records import (
    FURTHEST,
    INTERNAL,
    YIELDED_AT,
    Records,
    Saved,
    Snapshots,
    refuse,
    size_of,
)
from vtrr_django.steps.variables import StateVariable
from vtrr_django.steps.watching.source import Caller

ENTERED: Final[ContextVar[Scope | None]] = ContextVar("vtrr_scope", default=None)
"""The scope that this thread or asyncio task entered last."""

THREAD_HINT: Final = "Call the thread's function through contextvars.copy_context().run."


def entered_scope() -> Scope | None:
    """Return the innermost item or step that this thread or asyncio task has not left."""
    scope = ENTERED.get()
    while scope is not None and scope.was_left:
        scope = scope.entered_from
    return scope


class Scope:
    """The steps, loops and ``state()`` values of a job, an item, or one call of a step.

    Attributes:
        outer: The scopes around it, innermost first.
        place: Its step's name, or its loop's name and the item's number.
        names: The steps and loops that this run has reached.
        failures: The calls of each step that have raised an exception.
        step_name: The step whose function this is, if any.
        callers: The task's functions that have called that step.
        older_threads: The threads that existed before that function was called.
        is_adopted: It was opened by a thread without the job's context variables.
        is_concurrent: It is adopted, or another scope was open beside it.
        is_finished: Its item or step has finished, so its own steps are no longer saved.
        was_left: Its loop was left in the middle of the item.
        obstacle: Why a later run might take another path, so that the job must not yield.
        loss: What a later run would lose, so that the job must not even yield at its time limit.
        may_differ: The last run has waited, or was refused, so this one may take another path.
        is_behind: This run has yet to get as far as the earlier ones.
        uncommitted: The number of its steps and loops that await a commit, or were rolled back.
    """

    entered_from: Scope | None = None
    step_name = obstacle = loss = ""
    _place_to_save: Mapping[str, object] = {}
    place: object = None
    callers: Sequence[Caller] = ()
    older_threads: Collection[object] = ()
    is_adopted = is_concurrent = is_finished = was_left = False
    uncommitted = 0
    _last_put: object = None

    def __init__(
        self,
        parent: Scope | None,
        saved: Mapping[str, Saved],
        on_change: Callable[[Mapping[str, Saved]], None] | None = None,
    ) -> None:
        self.outer: tuple[Scope, ...] = () if parent is None else parent.chain
        self.saved = dict(saved)
        self._size = size_of(saved) if saved else 0
        self.names: set[str] = set()
        self.failures: dict[str, list[Any]] = {}
        self.variables: dict[str, StateVariable] = {}
        self._on_change = on_change
        self.may_differ: bool = parent.may_differ if parent else self.furthest.get("name") == ""
        self.is_behind = bool(self.furthest) and not self.may_differ

    @property
    def chain(self) -> tuple[Scope, ...]:
        return (self, *self.outer)

    @property
    def item(self) -> Scope:
        """The innermost scope that is an item or the job."""
        return self.outer[0].item if self.step_name else self

    @property
    def yielded_at(self) -> str | None:
        """The step or loop at which an earlier run has yielded, until this one reaches it."""
        return self.saved[YIELDED_AT].details.get("name") if YIELDED_AT in self.saved else None

    def forget_yield(self) -> None:
        """Let later runs end without reaching :attr:`yielded_at`."""
        self.put(YIELDED_AT, Saved())

    @property
    def furthest(self) -> Mapping[str, object]:
        return self.saved[FURTHEST].details if FURTHEST in self.saved else {}

    def set_furthest(self, name: str, call: int = 0) -> None:
        """Record the last step or loop that has begun. With "", the next run may take any path."""
        self._place_to_save = place = {"name": name, "call": call}
        if self.saved and place != self.furthest:  # Otherwise, the first put() saves it.
            self.put(FURTHEST, Saved(details=place))

    def claim(self, name: str, call: int, *, is_loop: bool, is_adopted: bool) -> Saved | None:
        """Reserve a step's or loop's name, and return the record that an earlier run saved.

        ``is_adopted`` means that the calling thread lacks the job's context variables.
        """
        if name in self.names:
            refuse(
                name,
                "This name has already been used. Give each step its own name, or write the loop "
                "with iterate(), in which each item has its own names."
                + (f" {THREAD_HINT}" if is_adopted else ""),
            )
        saved = self.saved.get(name) or self._take_legacy(name, is_adopted)
        if saved is not None and is_loop == (saved.done is None):
            other = "step" if is_loop else "iterate"
            refuse(name, f"This name was saved by {other}(). Use another name, or restart the job.")
        self.names.add(name)
        if self.yielded_at == name:
            self.forget_yield()
        has_work = saved is None or not saved.finished
        if self.is_behind and (
            name == self.furthest["name"] or (has_work and not self.unreached())
        ):
            self.is_behind = False
        if has_work and not (self.is_behind or sys.exception()):  # A retry may not raise again.
            self.set_furthest(name, call)
        return saved

    def _take_legacy(self, name: str, is_adopted: bool) -> Saved | None:
        """Adopt and return a step saved in the 0.2.0 format, which put it in an outer scope."""
        for scope in (self.item, self.chain[-1]) if is_adopted else (self.item,):
            saved = scope.saved.get(name)
            if saved is not None and saved.is_legacy and name not in scope.names:
                self.put(name, saved)
                scope.put(name, replace(saved, is_legacy=False))
                return saved
        return None

    def unreached(self) -> list[str]:
        """Return the steps and loops of an earlier run that this one has not reached."""
        names = self.saved.keys() - self.names
        return sorted(
            name for name in names if name[0] != INTERNAL and not self.saved[name].is_legacy
        )

    def put(self, name: str, saved: Saved) -> None:
        """Add or replace the record of a step or a loop."""
        before = self.saved.get(name)
        self._size += saved.size - before.size if before else saved.size + len(name)
        self.saved[name], self._last_put = saved, object()
        if self._place_to_save and FURTHEST not in self.saved:
            self.put(FURTHEST, Saved(details=self._place_to_save))
        self._report_change(name)

    def set_final(self, name: str, is_final: bool) -> None:
        """Decide whether a retry gets the exception that is saved under a name."""
        if (saved := self.saved.get(name)) and saved.error and saved.error.finished != is_final:
            self.put(name, replace(saved, error=replace(saved.error, finished=is_final)))

    def _report_change(self, name: str) -> None:
        """Update the record of the loop or the call that this scope belongs to."""
        reported = None
        # This repeats if another thread has put a step meanwhile.
        while self._on_change and not self.is_finished and reported is not self._last_put:
            reported = self._last_put
            self._on_change(Records(self.saved, self._size))

    def _visible_variables(self) -> Iterator[tuple[StateVariable, bool]]:
        """Yield each ``state()`` variable in reach, and whether concurrent work can change it."""
        is_shared = False
        for scope in self.chain:
            for variable in list(scope.variables.values()):
                yield variable, is_shared
            is_shared = is_shared or scope.is_concurrent

    def state_values(self) -> dict[str, Any]:
        return {variable.key: variable.value for variable, _ in self._visible_variables()}

    def restore_states(self, states: Snapshots) -> None:
        """Restore the ``state()`` values that an earlier run saved with a step or a loop."""
        for variable, _ in self._visible_variables():
            if variable.key in states:
                variable.restore(states[variable.key])

    def begin_states(self, *, is_new_work: bool = True) -> Snapshots:
        """Copy the ``state()`` values before a step or loop, updated first if ``is_new_work``."""
        return {
            variable.key: variable.begin_work() if is_new_work else variable.snapshot()
            for variable, _ in self._visible_variables()
        }

    def state_versions(self, earlier: Mapping[str, int]) -> dict[str, int]:
        """Return each ``state()`` value's change count. Fail if an ``earlier`` run's was higher."""
        versions = {}
        for variable, _ in self._visible_variables():
            if variable.version < earlier.get(variable.key, 0):
                variable.refuse(
                    "This run has not reached a step or a loop that changed it earlier. Remove the "
                    "condition around that, or decide it in a step."
                )
            versions[variable.key] = variable.passed
        return versions

    def passed_states(self, states: Snapshots) -> Snapshots:
        """Omit ``state()`` copies changed by steps not reached yet, or open to concurrent ones."""
        return {
            one.key: states[one.key]
            for one, is_shared in self._visible_variables()
            if one.key in states and states[one.key].version <= one.passed and not is_shared
        }

    def end_states(self, before: Snapshots, *, is_finished: bool, is_last: bool) -> Snapshots:
        """Return ``state()`` copies to save after a step or item, given those from ``before`` it.

        ``is_finished`` is whether it succeeded. ``is_last`` is False if its loop continues.
        """
        states = {}
        for variable, is_shared in self._visible_variables():
            if (old := before.get(variable.key)) is None:
                continue
            states[variable.key] = new = variable.snapshot(measures=is_last)
            has_changed = new.value != old.value
            if has_changed and is_shared:
                variable.refuse(
                    "It changed while steps or loops ran concurrently, so it cannot be saved with "
                    "one of them. Collect their results first, and then change it."
                )
            if has_changed and is_finished:
                variable.count_change(new)
            if is_last:
                variable.end_work(old)
        return self.passed_states(states)


class JobScope(Scope):
    """Holds a job's top-level steps and loops. Another thread may save them, without a lock."""

    def __init__(self, saved: Mapping[str, Saved], max_bytes: int) -> None:
        super().__init__(None, saved)
        self._changed: dict[str, None] = {}
        self._max_bytes, self._has_rows = max_bytes, bool(saved)
        self.has_progressed = False

    def _report_change(self, name: str) -> None:
        self._changed[name] = None

    def dump_value(self, name: str, value: object, replaces: str = "") -> str:
        """Encode a result or cursor, or raise ValidationError. ``replaces`` is its old text."""
        room = self._max_bytes - self._size - len(name) + len(replaces)
        try:
            text = encode_result(value, room)
        except ValidationError as error:
            path = f"step {name!r}{error.path.removeprefix('result')}"
            raise ValidationError(path, error.problem.replace(". Pass ", ". Return ")) from None
        if text is not None and len(text.encode()) <= room:
            return text
        raise ValidationError(
            f"step {name!r}",
            f"The job's saved steps would exceed MAX_RESULT_BYTES ({self._max_bytes:,} bytes). "
            "Store the data elsewhere and return its key.",
        )

    def check_size(self, path: str, size: int) -> None:
        if size > self._max_bytes:
            limit = f"MAX_RESULT_BYTES ({self._max_bytes:,} bytes)"
            raise ValidationError(path, f"It exceeds {limit}. Keep the data in your database.")

    def prepare_retry(self) -> None:
        """Drop the exceptions that aren't final, so that a retry calls the failed steps again."""
        for name, saved in self.saved.copy().items():
            if (cleared := for_retry(saved)) is not saved:
                self.put(name, cleared)
        if not (self._has_rows or any(one.has_progress for one in self.saved.copy().values())):
            self._changed.clear()

    def take_changes(self) -> dict[str, Saved]:
        """Return the unsaved records. Call :meth:`restore_changes` if saving them fails."""
        names = list(self._changed)
        self._has_rows = self._has_rows or bool(names)
        for name in names:
            self._changed.pop(name, None)
        return {name: self.saved[name] for name in names}

    def restore_changes(self, changes: Mapping[str, Saved]) -> None:
        self._changed.update(dict.fromkeys(changes))
