"""What steps and loops need from the worker that runs their job."""

from __future__ import annotations

from collections.abc import Callable


class Keeper:
    """Saves a job's state and interrupts the job. This base class is for direct calls."""

    def check(self) -> None:
        """Raise the exception that ends this run again, in case the job has caught it."""

    def before_work(self, *, may_yield: bool) -> None:
        """Raise an exception if the job should end before its next step or item."""

    def after_work(self, *, may_yield: bool) -> None:
        """Raise an exception if a test interrupts the job after a step or a loop."""

    def after_commit(self, callback: Callable[[], None]) -> None:
        """Call a function once the job's open transactions and batch have committed, if they do."""
        callback()

    def save(self) -> None:
        """Wait until the state is saved."""

    def report(self, done: int, total: int | None, name: str) -> None:
        """Report a loop's progress."""

    def close(self, *, has_returned: bool) -> None:
        """Save what is left at the end of the run."""
