"""Run the measured code in child processes."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from benchmarks.peers import ROOT


class AgentFailed(Exception):
    """A child process raised an exception or exited."""


def environment(site: str, databases: dict[str, Any], **settings: Any) -> dict[str, str]:
    """Return the environment variables for a child process. See :class:`Agent`."""
    config = {"site": site, "databases": databases}
    config |= {name: settings.get(name) or {} for name in ("vtrr", "celery", "more")}
    return {
        **os.environ,
        "DJANGO_SETTINGS_MODULE": "benchmarks.sites.settings",
        "VTRR_BENCH": json.dumps(config),
    }


def cpu_seconds(pid: int) -> float:
    """Return the CPU time that a process has used. This needs Linux."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def megabytes(pid: int) -> float:
    """Return a process's resident memory. This needs Linux."""
    pages = Path(f"/proc/{pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 2**20


class Agent:
    """A Django process that calls the functions of one module in ``benchmarks.sites``.

    ``databases``, ``vtrr`` and ``more`` become settings. The keys of ``celery`` get a ``CELERY_``
    prefix.
    """

    def __init__(
        self,
        site: str,
        databases: dict[str, Any],
        *,
        interpreter: Path | None = None,
        vtrr: dict[str, Any] | None = None,
        celery: dict[str, Any] | None = None,
        more: dict[str, Any] | None = None,
    ) -> None:
        self.site = site
        self._process = subprocess.Popen(  # noqa: S603 - our own interpreter and module
            [interpreter or sys.executable, "-m", "benchmarks.sites"],
            cwd=ROOT,
            env=environment(site, databases, vtrr=vtrr, celery=celery, more=more),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._process.terminate()
        if self._process.stdin is not None:
            self._process.stdin.close()  # A worker handles the signal and then reads its next call.
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        if self._process.stdout is not None:
            self._process.stdout.close()

    def megabytes(self) -> float:
        """Return the process's resident memory. This needs Linux."""
        return megabytes(self._process.pid)

    def cpu_seconds(self) -> float:
        """Return the CPU time that the process has used."""
        return cpu_seconds(self._process.pid)

    def call(self, function: str, **arguments: Any) -> Any:
        """Call one of the site's functions and return its result."""
        self.start(function, **arguments)
        return self.result()

    def start(self, function: str, **arguments: Any) -> None:
        """Start a call without waiting for its :meth:`result`."""
        assert self._process.stdin is not None  # noqa: S101 - for the type checker
        self._process.stdin.write(json.dumps([function, arguments]) + "\n")
        self._process.stdin.flush()

    def result(self) -> Any:
        """Wait for the current call and return its result."""
        assert self._process.stdout is not None  # noqa: S101 - for the type checker
        line = self._process.stdout.readline()
        if not line:
            raise AgentFailed(f"the process of {self.site} ended with {self._process.wait()}")
        reply = json.loads(line)
        if "error" in reply:
            raise AgentFailed(f"{self.site}: {reply['error']}")
        return reply["result"]
