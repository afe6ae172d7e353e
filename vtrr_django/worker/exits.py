"""Decide what the parent does about a worker process that has ended unexpectedly."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto


class Verdict(Enum):
    """What an unexpected exit means for the worker."""

    FATAL = auto()
    """The command ends with the process's status, as it would without a parent."""
    MUST_FORK = auto()
    """Only one process at a time can load the project, so the worker starts over and forks."""
    BLOCKED = auto()
    """The process may need something that an older one holds, such as a port. It is tried later."""
    DURING_JOB = auto()
    """A job may be to blame, so the process is replaced at once."""
    WITHOUT_JOB = auto()
    """The next process may crash too, so it starts after a pause."""


@dataclass(frozen=True, kw_only=True)
class Exit:
    """The circumstances in which one of the ``--processes`` has ended.

    Attributes:
        was_killed: A signal ended it. Otherwise, it has exited or raised an exception.
        was_ready: It had loaded the project.
        had_jobs: It was running jobs.
        started_beside_older: It was to replace the only process, which was still finishing jobs.
        was_last: The worker is meant to have one process, and now has none.
        any_was_ready: Some process of this worker has loaded the project.
        may_fork: No job has started yet, and the worker may still choose to fork.
    """

    was_killed: bool
    was_ready: bool
    had_jobs: bool
    started_beside_older: bool
    was_last: bool
    any_was_ready: bool
    may_fork: bool

    def verdict(self) -> Verdict:
        if not self.any_was_ready:
            return Verdict.FATAL
        failed_to_load = not self.was_ready and not self.was_killed
        if failed_to_load and self.may_fork:
            return Verdict.MUST_FORK
        if failed_to_load and self.started_beside_older:
            return Verdict.BLOCKED
        if self.had_jobs:
            return Verdict.DURING_JOB
        if self.was_last and not self.was_killed:
            # The worker itself has given up, so its service manager must see that.
            return Verdict.FATAL
        return Verdict.WITHOUT_JOB
