"""Start child processes, and make sure that they end with this one."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import FrameType
from typing import Self

from example_project.environment import ROOT

STOP_SECONDS = 8.0
STALL_SECONDS = 120.0
ENDING_SIGNALS = (signal.SIGTERM, signal.SIGHUP)


class DemoFailed(Exception):
    """An expected error, which is reported without a traceback."""


class Processes:
    """A context manager that stops every process that it has started.

    Each one has its own process group, so Ctrl-C only reaches this process, which then stops them
    in order. Their output goes to files in ``log_dir``, or else to the terminal.
    """

    def __init__(self, log_dir: Path | None = None) -> None:
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self._log_dir = log_dir

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        # A second Ctrl-C must not leave a process behind.
        with _handling(signal.SIG_IGN, signal.SIGINT, *ENDING_SIGNALS):
            self.stop()

    def start(self, name: str, *command: str, pass_fds: Sequence[int] = ()) -> int:
        """Start a command in the project's root, and return its process id."""
        log = (self._log_dir / f"{name}.log").open("ab") if self._log_dir else None
        with log or contextlib.nullcontext():
            self.running[name] = subprocess.Popen(  # noqa: S603 - the command is our own
                command,
                cwd=ROOT,
                env=os.environ | {"PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
                pass_fds=pass_fds,
            )
        return self.running[name].pid

    def check(self) -> None:
        """Raise DemoFailed if a process has exited."""
        for name, process in self.running.items():
            if process.poll() is not None:
                _kill_group(self.running.pop(name))
                raise DemoFailed(f"The {name} exited with status {process.returncode}.")

    def wait_for(self, what: str, remaining: Callable[[], int]) -> None:
        """Poll until ``remaining()`` is 0, for as long as it keeps falling.

        Raise DemoFailed if a process exits, or if there is no progress for ``STALL_SECONDS``.
        """
        least = remaining()
        progressed_at = time.monotonic()
        while least > 0:
            self.check()
            time.sleep(0.2)
            if (left := remaining()) < least:
                least = left
                progressed_at = time.monotonic()
            elif time.monotonic() - progressed_at > STALL_SECONDS:
                raise DemoFailed(f"No progress in {STALL_SECONDS:g} seconds of waiting for {what}.")

    def stop(self) -> None:
        """Stop the processes in reverse order, so that Redis outlives its clients."""
        for name, process in reversed(self.running.copy().items()):
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(STOP_SECONDS)
            _kill_group(process)
            del self.running[name]

    def tails(self) -> str:
        """Return the last lines of every log."""
        lines = []
        for path in sorted(self._log_dir.glob("*.log")) if self._log_dir else []:
            lines += [f"--- {path.name}", *path.read_text("utf-8", "replace").splitlines()[-25:]]
        return "\n".join(lines)


def _kill_group(process: subprocess.Popen[bytes]) -> None:
    """Kill a process if it is still running, and any children that it has left behind."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def signals_as_interrupts() -> contextlib.AbstractContextManager[None]:
    """Turn SIGTERM and SIGHUP into KeyboardInterrupt, unless they are ignored, as under nohup."""
    wanted = [one for one in ENDING_SIGNALS if signal.getsignal(one) is not signal.SIG_IGN]
    return _handling(signal.default_int_handler, *wanted)


@contextlib.contextmanager
def time_limit(seconds: float) -> Iterator[None]:
    """Raise DemoFailed inside the block after ``seconds``. With 0, there is no limit."""

    def ring(signum: int, frame: FrameType | None) -> None:
        raise DemoFailed(f"Timed out after {seconds:g} seconds.")

    with _handling(ring, signal.SIGALRM):
        # Repeat, because Python ignores an exception that is raised in a finalizer.
        signal.setitimer(signal.ITIMER_REAL, seconds, 0.5)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)


@contextlib.contextmanager
def _handling(
    handler: Callable[[int, FrameType | None], None] | signal.Handlers, *signals: signal.Signals
) -> Iterator[None]:
    before = {number: signal.signal(number, handler) for number in signals}
    try:
        yield
    finally:
        for number, old in before.items():
            signal.signal(number, old)
