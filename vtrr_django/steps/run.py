"""Track the open scopes of one run of a resumable job, and whether it can safely yield."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, Protocol

from vtrr_django.exceptions import Snooze, ValidationError
from vtrr_django.steps.errors import ERROR_HINT, Raised
from vtrr_django.steps.hooks import StepHooks
from vtrr_django.steps.records import Saved, refuse
from vtrr_django.steps.scopes import ENTERED, THREAD_HINT, JobScope, Scope, entered_scope

UNREACHED: Final = (
    "did not reach {}, unlike an earlier run, so it may have skipped work. If a condition around "
    "a step or a loop can change, decide it in a step."
)


class BegunLoop(Protocol):
    """An ``iterate()`` loop in progress, as seen by the object that tracks a job's steps."""

    def can_resume(self) -> bool: ...
    def close(self) -> None: ...
    def settle(self, errors: Sequence[BaseException]) -> None: ...


class Steps:
    """Tracks the steps and loops of one run of a job, and whether it can safely yield.

    ``state`` holds the job's top-level steps, and ``open_scopes`` the running steps and loop items.
    ``left_loops`` (loops left early) and ``raised`` (exceptions) wait for :meth:`settle`.
    """

    def __init__(self, hooks: StepHooks, state: JobScope) -> None:
        self.hooks, self.state = hooks, state
        self.open_scopes: dict[Scope, BegunLoop | None] = {}
        self.left_loops: list[BegunLoop] = []
        self.raised: list[tuple[Scope, Raised]] = []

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

    def claim(self, name: str, *, is_loop: bool) -> tuple[Scope, bool, Saved | None]:
        """Reserve a step's or loop's name within the job, loop item or step that the caller is in.

        Return the result of :meth:`current_scope`, and what an earlier run saved under the name.
        """
        scope, is_adopted = self.current_scope(name)
        saved = scope.claim(name, is_loop=is_loop, is_adopted=is_adopted)
        return scope, is_adopted, saved

    def enter(self, scope: Scope, loop: BegunLoop | None, *, is_adopted: bool) -> None:
        """Start a step or loop item. ``is_adopted``: its thread lacks the job's contextvars."""
        scope.is_adopted = scope.is_concurrent = is_adopted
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
        errors = [sys.exception(), *(one.error for _, one in self.raised)]
        loops, self.left_loops = self.left_loops, []
        for loop in loops:
            loop.settle([error for error in errors if error is not None])
        raised, self.raised = self.raised, []
        for scope, one in raised:
            if not one.can_replay():
                kind = type(one.error).__name__
                scope.obstacle = f"The {kind} of {one.name!r} cannot be saved. {ERROR_HINT}"
        if any(not scope.is_finished for scope, _ in raised):
            self.hooks.after_commit(self.hooks.save)  # A crash must not change the path either.

    def is_idle(self, scope: Scope) -> bool:
        """Return whether the job could yield now: no step is running, and its loops can resume."""
        if not (scope.saved or scope is self.state):
            return False  # The item has saved nothing, so all of its code would run again.
        return all(
            loop is not None and one in scope.chain and loop.can_resume()
            for one, loop in self.open_scopes.copy().items()
        )

    def obstacle(self, scope: Scope) -> str:
        """Return why a later run might not reach this point in the same way, or ""."""
        for one in scope.chain:
            if one.uncommitted:
                return "A step or a loop was rolled back. Put the transaction inside it."
            if one.obstacle:
                return one.obstacle
        return ""

    def check_reached(self, scope: Scope) -> None:
        """Warn if an ended item or job has skipped a step or loop that an earlier run saved."""
        if names := scope.unreached():
            self.hooks.warn(UNREACHED.format(repr(names[0])))

    def close(self, *, has_returned: bool, has_failed: bool) -> None:
        """End the run, before its outcome is saved. After a failure, failed steps run again."""
        for loop in reversed(self.open_scopes.copy().values()):
            if loop is not None:
                loop.close()
        self.left_loops, self.raised = [], []
        if has_returned:
            self.check_reached(self.state)
        if has_failed:
            self.state.forget_errors(is_waiting=isinstance(sys.exception(), Snooze))
        self.hooks.close(has_returned=has_returned)
