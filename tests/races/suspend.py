"""Suspend and resume processes, as if their machine were sleeping."""

import os
import signal
from pathlib import Path

from tests import services
from tests.races.waiting import until


def suspend(*pids: int) -> None:
    """SIGSTOP processes, and wait until they stand still."""
    services.need_proc()
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    until(lambda: all(_state(pid) == "T" for pid in pids), "processes to stand still")


def resume(*pids: int) -> None:
    """SIGCONT processes."""
    for pid in pids:
        os.kill(pid, signal.SIGCONT)


def _state(pid: int) -> str:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
