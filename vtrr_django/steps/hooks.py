"""What steps and loops need from the worker that runs their job."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import CodeType
from typing import NamedTuple

from vtrr_django.exceptions import ValidationError
from vtrr_django.steps.records import Saved
from vtrr_django.steps.scopes import Scope
from vtrr_django.steps.watching.source import Caller


class Checkpoint(NamedTuple):
    """A step or a loop at which the job may yield, and the task's functions that have called it."""

    scope: Scope
    name: str
    callers: list[Caller]
    is_loop: bool


class StepHooks:
    """The hooks that save and interrupt a job. Outside a worker, these defaults do neither.

    ``refusal`` is the error that fails this run, even if the job has caught it.
    """

    saves = False
    refusal: ValidationError | None = None
    task_code: CodeType | None = None

    def has_job_context(self) -> bool:
        """Return False in a thread that was started without the job's context variables."""
        return True

    def check(self) -> None:
        """Raise the job's stop or yield exception again, in case the job has caught it."""

    def refuse(self, error: ValidationError) -> None:
        """Fail the job with ``error``, even if it is caught, and start no more steps or items."""

    def lose(self, problem: str) -> None:
        """Report that a later run would lose a value. This fails a job that a test interrupts."""

    def reach(self, scope: Scope, name: str) -> None:
        """Notify the open ``with batch()`` block, if any, of a step or a loop inside it."""

    def before_work(self, point: Checkpoint) -> None:
        """Raise an exception if the job should end before its next step or item."""

    def after_work(self, point: Checkpoint) -> None:
        """Raise an exception if a test interrupts the job after a step or a loop."""

    def extend_turn(self, seconds: float) -> None:
        """Delay the job's yield by the ``seconds`` that a loop spent skipping finished items."""

    def after_commit(self, callback: Callable[[], None]) -> None:
        """Call a function once the job's open transactions and batch have committed, if they do."""
        callback()

    def save(self) -> None:
        """Save the job's steps, and wait until that is done."""

    def save_keys(self, pages: Mapping[str, Saved]) -> None:
        """Save named lists of the primary keys that a queryset loop will visit, one row each."""

    def load_keys(self, name: str) -> Saved | None:
        """Return the primary keys that :meth:`save_keys` saved under this name, or None."""
        return None

    def report(self, done: int, total: int | None, name: str) -> None:
        """Report a loop's progress."""

    def close(self, *, has_returned: bool) -> None:
        """Save any unsaved steps at the end of the run."""
