"""What steps and loops need from the worker that runs their job."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from vtrr_django.domain.steps.scopes import Scope
from vtrr_django.domain.steps.state import Saved
from vtrr_django.exceptions import ValidationError


class Keeper:
    """Saves a job's state and interrupts the job. This base class is for direct calls.

    Attributes:
        refusal: The error that fails this run, even if the job has caught it.
    """

    saves = False
    refusal: ValidationError | None = None

    def has_job_context(self) -> bool:
        """Return False in a thread that was started without the job's context variables."""
        return True

    def check(self) -> None:
        """Raise the exception that ends this run again, in case the job has caught it."""

    def refuse(self, error: ValidationError) -> None:
        """Start no more steps or items, because one could not be saved or resumed."""

    def reach(self, scope: Scope, name: str) -> None:
        """Tell the open block of a batch that it contains a step or a loop."""

    def before_work(self, scope: Scope) -> None:
        """Raise an exception if the job should end before its next step or item."""

    def after_work(self, scope: Scope) -> None:
        """Raise an exception if a test interrupts the job after a step or a loop."""

    def extend_turn(self, seconds: float) -> None:
        """Make up for the time that a loop took to find its position."""

    def after_commit(self, callback: Callable[[], None]) -> None:
        """Call a function once the job's open transactions and batch have committed, if they do."""
        callback()

    def save(self) -> None:
        """Wait until the state is saved."""

    def save_keys(self, pages: Mapping[str, Saved]) -> None:
        """Save rows with a queryset's keys, which are not kept in memory."""

    def load_keys(self, name: str) -> Saved | None:
        """Return one of those rows."""
        return None

    def report(self, done: int, total: int | None, name: str) -> None:
        """Report a loop's progress."""

    def warn(self, problem: str) -> None:
        """Log that the job may have taken another path than an earlier run."""

    def close(self, *, has_returned: bool) -> None:
        """Save what is left at the end of the run."""
