"""Run the measured code in child processes."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Self

from benchmarks.peers import ROOT
from benchmarks.results import BenchmarkFailed


def resident_megabytes(pid: int) -> float:
    """Return a process's resident memory. This needs Linux."""
    pages = Path(f"/proc/{pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 2**20


class Agent:
    """A Django process that calls the functions of one module in ``benchmarks.sites``."""

    def __init__(self, interpreter: Path, environment: Mapping[str, str]) -> None:
        self._process = subprocess.Popen(  # noqa: S603 - our own interpreter and module
            [interpreter, "-m", "benchmarks.sites"],
            cwd=ROOT,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._process.terminate()
        try:
            # This closes stdin. A worker handles the signal and then reads its next call.
            self._process.communicate(timeout=5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def megabytes(self) -> float:
        return resident_megabytes(self._process.pid)

    def peak_megabytes(self) -> float:
        """Return the most resident memory that the process has had. This needs Linux."""
        status = Path(f"/proc/{self._process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) / 1024

    def cpu_seconds(self) -> float:
        """Return the CPU time that the process has used. This needs Linux."""
        fields = Path(f"/proc/{self._process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def start(self, function: str, **arguments: Any) -> None:
        """Start a call without waiting for its result."""
        print(json.dumps([function, arguments]), file=self._process.stdin, flush=True)

    def call(self, function: str, **arguments: Any) -> Any:
        """Call a function and return its result."""
        self.start(function, **arguments)
        assert self._process.stdout is not None  # noqa: S101 - for the type checker
        if line := self._process.stdout.readline():
            return json.loads(line)
        raise BenchmarkFailed(f"The process exited with {self._process.wait()} in {function}().")
