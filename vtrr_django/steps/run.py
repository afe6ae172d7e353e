"""Track the open scopes of one run of a resumable job, and whether it can safely yield."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain
from operator import is_
from typing import NamedTuple, Protocol

from vtrr_django.exceptions import ValidationError
from vtrr_django.steps.errors import ERROR_HINT, Raised, causes_of, load_error
from vtrr_django.steps.hooks import Checkpoint, StepHooks
from vtrr_django.steps.records import YIELDED_AT, Saved, refuse
from vtrr_django.steps.scopes import ENTERED, THREAD_HINT, JobScope, Scope, entered_scope
from vtrr_django.steps.watching.source import cleanup_of
from vtrr_django.steps.watching.watch import Budget, Watch


class Caught(NamedTuple):
    """An exception that the job has caught. ``set_final`` decides whether a retry gets it too."""

    scope: Scope
    matches: Callable[[BaseException], bool]
    set_final: Callable[[bool], None]


class BegunLoop(Protocol):
    """An ``iterate()`` loop in progress, as seen by the object that tracks a job's steps."""

    name: str

    def obstacle(self) -> str: ...
    def catch_up(self) -> None: ...
    def close(self) -> None: ...


class Steps:
    """Tracks the steps and loops of one run of a job, and whether it can safely yield.

    ``state`` holds the job's top-level steps, and ``open_scopes`` the running steps and loop items.
    ``left_loops`` (loops left early) and ``raised`` (exceptions) wait for :meth:`settle`.
    The exceptions are then ``caught``, until later work makes them final.
    """

    def __init__(self, hooks: StepHooks, state: JobScope) -> None:
        self.hooks, self.state = hooks, state
        self.open_scopes: dict[Scope, BegunLoop | None] = {}
        self.left_loops: list[Callable[[Sequence[BaseException]], None]] = []
        self.raised: list[tuple[Scope, str, Raised]] = []
        self.caught: list[Caught] = []
        self.loops: list[BegunLoop] = []
        self._final: dict[Scope, list[Caught]] = {}
        self._budget = Budget()
        self._resumed: list[Scope] = [state]

    @contextmanager
    def refusing(self) -> Iterator[None]:
        """Make a ValidationError in this block fail the job, even if the job catches it."""
        try:
            yield
        except ValidationError as error:
            self.hooks.refuse(error)
            raise

    def current_scope(self, name: str) -> tuple[Scope, bool]:
        """Return the job, loop item or step that the caller is in, and whether that is a guess.

        It guesses in a thread without the job's context variables. ``name`` is only for errors.
        """
        scope = entered_scope()
        if scope is not None and scope.outer[-1] is self.state:
            return scope, False
        if self.hooks.has_job_context():
            return self.state, False
        scope, thread = self.state, threading.current_thread()
        while inside := [
            one
            for one in self.scopes_in(scope)
            if not one.is_adopted and (thread not in one.older_threads or self._has_item(one))
        ]:
            if len(inside) > 1:
                refuse(name, f"This thread could belong to several items or steps. {THREAD_HINT}")
            [scope] = inside
        return scope, True

    def _has_item(self, scope: Scope) -> bool:
        return any(loop and scope in one.outer for one, loop in self.open_scopes.copy().items())

    def scopes_in(self, parent: Scope) -> list[Scope]:
        return [one for one in self.open_scopes.copy() if one.outer[0] is parent]

    def claim(self, name: str, call: int = 0, *, is_loop: bool) -> tuple[Scope, bool, Saved | None]:
        """Reserve a step's or loop's name within the job, loop item or step that the caller is in.

        Return the result of :meth:`current_scope`, and what an earlier run saved under the name.
        """
        scope, is_adopted = self.current_scope(name)
        saved = scope.claim(name, call, is_loop=is_loop, is_adopted=is_adopted)
        return scope, is_adopted, saved

    def watch(self, point: Checkpoint) -> Watch:
        """Remember the task's variables before a step or a loop."""
        outer = [caller for scope in point.scope.chain for caller in scope.callers]
        callers = [*point.callers, *outer] if self.hooks.saves else []
        is_whole = (point.is_loop and point.scope is self.state) or self._budget.has_time()
        with self._budget.spending():
            return Watch(
                callers, point.scope.state_values().values(), self._budget, is_whole=is_whole
            )

    def lose(self, scope: Scope, lost: Mapping[str, str] | None) -> None:
        """Keep the slot until a scope ends, if its finished work has changed variables."""
        if lost and not (scope.loss or scope.is_finished):
            scope.loss = next(iter(lost.values()))
            self.hooks.lose(scope.loss)

    def check_lost(self, point: Checkpoint, saved: Saved) -> None:
        """Fail if skipping saved work would lose a variable, unless it has been renamed since."""
        lost = {**(saved.lost or {}), **((saved.error and saved.error.lost) or {})}
        names = {name for one in (*point.callers, *point.scope.callers) for name in one.names()}
        for name, problem in lost.items():
            if not name or name in names or f"_{name}" not in names:
                after = "After renaming it, requeue the job. Otherwise," if name else "Then"
                restart = f"{after} start over with vtrr_requeue --restart."
                with self.refusing():
                    refuse(point.name, f"The job cannot resume. {problem} {restart}")

    def replay(self, scope: Scope, key: str, name: str) -> Exception:
        """Return the exception that step or loop ``name`` has saved under ``key``."""
        try:
            error = load_error(name, scope.saved[key].error or Saved())
        except ValidationError as refusal:
            scope.set_final(key, False)  # A requeue tries the step again.
            self.hooks.refuse(refusal)
            raise
        self.raised.append((scope, key, Raised(name, error, {})))
        return error

    def enter(self, scope: Scope, loop: BegunLoop | None, *, is_adopted: bool) -> None:
        """Start a step or loop item. ``is_adopted``: its thread lacks the job's contextvars."""
        scope.is_adopted = scope.is_concurrent = is_adopted
        if scope.is_behind:
            self._resumed.append(scope)
        for other in self.scopes_in(scope.outer[0]) if self.open_scopes else ():
            scope.is_concurrent = other.is_concurrent = True
        self.open_scopes[scope], scope.entered_from = loop, entered_scope()
        if self.hooks.saves:
            ENTERED.set(scope)

    def exit(self, scope: Scope) -> None:
        """End a loop item or a step, and any loop that is still open inside it."""
        self.open_scopes.pop(scope, None)
        ENTERED.set(scope.entered_from)
        for other, loop in self.open_scopes.copy().items():
            if scope in other.outer and loop is not None:
                loop.close()
            elif scope in other.outer:
                problem = f"Step {other.step_name!r} has outlasted its item or step."
                scope.outer[0].obstacle = f"{problem} Wait for it there."

    def after_commit(self, scope: Scope, publish: Callable[[], None]) -> None:
        """Call ``publish``, which records work, once that work can no longer be rolled back."""

        def on_commit() -> None:
            scope.uncommitted -= 1
            publish()

        scope.uncommitted += 1
        self.hooks.after_commit(on_commit)

    def settle(self) -> None:
        """Record the loops that the job has left and the exceptions that it has caught."""
        self.hooks.check()
        if not (self.left_loops or self.raised):
            return
        errors = [sys.exception(), *(one.error for _, _, one in self.raised)]
        loops, self.left_loops = self.left_loops, []
        for settle_loop in loops:
            settle_loop([error for error in errors if error is not None])
        raised, self.raised = self.raised, []
        for scope, key, one in raised:
            matches = partial(is_, one.error)
            self.caught.append(Caught(scope, matches, partial(scope.set_final, key)))
            self.lose(scope, one.saved.lost)
            if not one.is_whole:
                kind = type(one.error).__name__
                scope.obstacle = f"The {kind} of {one.name!r} cannot be saved. {ERROR_HINT}"
        if any(not scope.is_finished for scope, _, _ in raised):
            self.hooks.after_commit(self.hooks.save)  # A crash must not change the path either.

    def finalize_errors(self) -> None:
        """Make the caught exceptions final, because a later step or item has finished."""
        caught, self.caught = [one for one in self.caught if not one.scope.is_finished], []
        for one in caught:
            one.set_final(True)
            self._final.setdefault(one.scope, []).append(one)
        for scope in list(self._final) if caught else ():
            if scope.is_finished:
                self._final.pop(scope, None)

    def is_idle(self, scope: Scope) -> bool:
        """Return whether the job is between two steps or items, and none is running beside it."""
        if not (scope.saved or scope is self.state):
            return False  # The item has saved nothing, so all of its code would run again.
        return all(loop and one in scope.chain for one, loop in self.open_scopes.copy().items())

    def obstacle(self, point: Checkpoint, *, is_urgent: bool) -> str:
        """Return why a yield could change the job's result, or "". Some reasons can be ignored."""
        if place := cleanup_of(point.callers, self.hooks.task_code):
            return (
                f"A yield would run the finally or bare except block of the try statement at "
                f"{place}. Clean up in a last step, catch Exception, or use a with block."
            )
        for loop in () if any(scope.loss for scope in point.scope.chain) else self.loops.copy():
            loop.catch_up()
        for scope in point.scope.chain:
            if scope.loss or (scope.obstacle and not is_urgent):
                return scope.loss or scope.obstacle
            if scope.uncommitted and not is_urgent:
                return "A step or a loop was rolled back. Put the transaction inside it."
        return ""

    def changed_item(self) -> str:
        """Return why a later run would not get the unfinished items as they were, or ""."""
        loops = filter(None, self.open_scopes.copy().values())
        return next(filter(None, (loop.obstacle() for loop in loops)), "")

    def mark_yield(self, point: Checkpoint) -> list[Scope]:
        """Record the step or loop that the next run must reach, and the loops around it.

        Return the scopes that got a new place. One that this run hasn't reached must remain.
        """
        name, marked = point.name, [one for one in point.scope.chain if not one.yielded_at]
        for scope in point.scope.chain:
            scope.put(YIELDED_AT, Saved(details={"name": scope.yielded_at or name}))
            name = loop.name if (loop := self.open_scopes.get(scope)) else ""
        return marked

    def check_reached(self, scope: Scope) -> None:
        """Fail if an item or the job ends before the place where an earlier run has stopped."""
        if name := scope.yielded_at:
            scope.forget_yield()
            event = "The job yielded here"
        elif scope.is_behind and (names := scope.unreached()):
            name, event = names[-1], "The job has been here before"
        else:
            return
        self.state.set_furthest("")
        refuse(
            name,
            f"{event}, but this run took another path, and may have skipped work. Claim a row or "
            "decide a condition in a step, loop with iterate(), and restart the job. If no work is "
            "missing, discard the job. A requeue completes it, but repeats the code outside steps.",
        )

    def close(self, *, has_returned: bool, failure: BaseException | None, is_request: bool) -> None:
        """End the run, before its outcome is saved. The steps behind a ``failure`` run again.

        ``is_request`` is whether that is a snooze or a retry. Without an error, the job is polling.
        """
        for loop in reversed(self.loops.copy()):
            loop.close()
        if failure is not None:
            causes = causes_of(failure)
            for one in chain(*self._final.values(), self.caught):
                if any(map(one.matches, causes)):
                    one.set_final(False)
            for scope, key, raised in self.raised:
                if any(raised.error is cause for cause in causes):
                    scope.set_final(key, False)
            has_error = causes[1:] or failure.__context__ or self.raised
            is_behind = any(one.is_behind and not one.is_finished for one in self._resumed)
            if is_request and not (has_error or is_behind):
                self.state.set_furthest("")
            self.state.prepare_retry()
        self.left_loops, self.raised, self.caught, self._final = [], [], [], {}
        self.hooks.close(has_returned=has_returned)
