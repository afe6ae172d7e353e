"""Processes that play roles in a race, and that the test can kill or suspend.

They are forked with Django already set up, and find this run's databases through
``VTRR_TEST_DATABASES``. They share only files with the test, so a SIGKILL is always safe.
"""

from __future__ import annotations

import itertools
import signal
from pathlib import Path
from typing import Any

from tests import launcher
from tests.launcher import Process
from tests.races import child
from tests.races.child import Plan
from tests.races.journal import Journal
from tests.races.suspend import resume, suspend
from tests.races.waiting import WAIT_TIMEOUT, until


class ProcessGroup:
    """The processes of one test, their journal, and the flags that guide them.

    Args:
        folder: an empty one.
        vtrr: ``settings.VTRR`` for the processes.
        queue: the queue they work on.
    """

    def __init__(self, folder: Path, vtrr: dict[str, Any], queue: str) -> None:
        self._folder = folder
        self._vtrr = vtrr
        self._queue = queue
        self._numbers = itertools.count(1)
        self._processes: list[Process] = []
        self.journal = Journal(folder / "journal")

    def start(self, role: str, **options: Any) -> Process:
        """Start a process that plays a role of ``tests.races.roles``, or ``module:function``."""
        plan = Plan(
            role=role,
            options=options,
            folder=self._folder,
            vtrr=self._vtrr,
            queue=self._queue,
            number=next(self._numbers),
        )
        process = launcher.start(child.perform, plan, preload=child.__name__)
        self._processes.append(process)
        return process

    # -- guiding them --------------------------------------------------------------

    def flag(self, name: str) -> None:
        """Raise a flag that the processes look at."""
        (self._folder / f"flag-{name}").touch()

    def clear_flag(self, name: str) -> None:
        """Lower a flag if it is raised."""
        (self._folder / f"flag-{name}").unlink(missing_ok=True)

    @staticmethod
    def kill(process: Process) -> None:
        """SIGKILL it, and wait until it is gone."""
        process.kill()
        assert process.exitcode == -signal.SIGKILL

    @staticmethod
    def stop(process: Process) -> None:
        """SIGSTOP it, and wait until it stands still."""
        suspend(process.pid)

    @staticmethod
    def resume(process: Process) -> None:
        """SIGCONT it."""
        resume(process.pid)

    # -- listening -----------------------------------------------------------------

    def heard(self, what: str, count: int = 1) -> list[tuple[Any, ...]]:
        """Wait until something was said ``count`` times; return the words."""

        def look() -> list[tuple[Any, ...]]:
            self.check()
            said = self.journal.said(what)
            return said if len(said) >= count else []

        return until(look, f"{what!r} to be said {count} times")

    def check(self) -> None:
        """Fail if something went wrong in a process."""
        for what in ("error", "logged"):
            for number, text in self.journal.said(what):
                raise AssertionError(f"process {number}: {text}")

    def join(self, *processes: Process, seconds: float = WAIT_TIMEOUT) -> None:
        """Wait until processes (all, if none is named) have ended well."""
        for process in processes or self._processes:
            until(lambda process=process: self._ended(process), "a process to end", seconds)
        self.check()

    def _ended(self, process: Process) -> bool:
        self.check()
        return process.exitcode is not None

    def close(self) -> None:
        """Kill what still runs."""
        for process in self._processes:
            process.kill()
        self.journal.close()
