"""Signal handlers, and restarting, inspecting or ending a process."""

from __future__ import annotations

import contextlib
import ctypes
import logging
import mmap
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import NoReturn

from vtrr_django.domain.forks import at_fork
from vtrr_django.exceptions import WorkerError

SIGNALS = (signal.SIGTERM, signal.SIGINT)

RESTART_STATUS = 3
"""The exit status after which Django's reloader starts a new process."""

_PR_SET_PDEATHSIG = 1
_START_TICK = 19  # Its index in the result of _status()

_handlers: set[object] = set()
_directory = os.curdir
with contextlib.suppress(FileNotFoundError):  # It has been deleted.
    _directory = os.getcwd()


def _reset_sigterm() -> None:
    """Let ``terminate()`` end a process that a job has forked."""
    if any(signal.getsignal(signal.SIGTERM) is handler for handler in _handlers):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


at_fork(after_in_child=_reset_sigterm)


def replace_process(environment: Mapping[str, str] | None = None) -> NoReturn:
    """Restart this process with the same command line, pid and, by default, environment.

    Pass it as ``Worker(replace=...)``. It ends hung threads and closes Python's files and sockets.
    On Windows, it exits with status 3 instead.
    """
    if sys.platform == "win32":  # Its execve() starts a detached process, and exits with 0.
        logging.getLogger("vtrr_django.worker").error(
            "A process cannot restart itself on Windows, so this one exits. vtrr_worker --reload "
            "starts a new one automatically."
        )
        exit_hard(RESTART_STATUS)
    if not sys.executable or not sys.orig_argv:
        raise WorkerError(
            "Cannot restart the worker because Python's command line is unknown, as in an "
            "embedded interpreter. Pass a different function as the replace argument."
        )
    flush_output()
    repeat_command(sys.orig_argv[1:], os.environ if environment is None else environment)


def repeat_command(arguments: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Start a new interpreter in this process, in the directory where this one started."""
    script, path = sys.argv[0], getattr(sys.modules["__main__"], "__file__", "")
    # The script or a job may have changed directory. Python recorded its absolute path before.
    is_relative = not os.path.isabs(script) and path.endswith(os.sep + script)
    os.chdir(path.removesuffix(script) if is_relative else _directory)
    os.execve(sys.executable, [sys.executable, *arguments], environment)  # noqa: S606 - our own command


def exit_hard(status: int) -> NoReturn:
    """Exit immediately, without waiting for other threads."""
    try:
        flush_output()
    finally:
        os._exit(status)


def exit_within(seconds: float) -> None:
    """Exit with status 0 if threads keep the process alive for this long."""
    timer = threading.Timer(seconds, exit_hard, [0])
    timer.daemon = True
    timer.start()


def flush_output() -> None:
    """Flush logs and streams before skipping Python's normal shutdown."""
    logging.shutdown()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()


def die_with_parent() -> None:
    """Have Linux end this process soon after its parent, even while C code holds the GIL."""
    if sys.platform == "linux":
        # Signal 16 is unused. Its handler calls alarm(16), which leaves time to release jobs.
        libc = ctypes.CDLL(None)
        libc.signal(16, libc.alarm)
        libc.prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(16))


def latest_start() -> tuple[int, int]:
    """Return a mark that sorts before the start of any later program, and after any earlier one.

    Linux records a start in ticks of 10 ms, so the latest pid decides within a tick.
    """
    try:
        with open("/proc/loadavg", "rb", buffering=0) as file:
            pid = int(file.read(256).split()[-1])
    except OSError:  # Without /proc, no program can be found either.
        return 0, 0
    return int(time.clock_gettime(time.CLOCK_BOOTTIME) * os.sysconf("SC_CLK_TCK")), pid


def kill_descendants(pid: int, after: tuple[int, int] = (0, 0)) -> None:
    """Kill the programs that a process has started, even in other sessions. This needs Linux.

    With ``after``, from :func:`latest_start`, spare those that it had started by then.
    """
    children: dict[int, list[int]] = {}
    for path in Path("/proc").glob("[0-9]*") if _has_own_proc() else ():
        if status := _status(path):
            is_in_group = int(status[2]) == pid != int(path.name)  # Its parent may have ended.
            parent = pid if is_in_group else int(status[1])
            if parent != pid or (int(status[_START_TICK]), int(path.name)) > after:
                children.setdefault(parent, []).append(int(path.name))
    found = children.pop(pid, [])
    for descendant in found:
        found += children.pop(descendant, [])
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(descendant, signal.SIGKILL)


def kill_with_descendants(pid: int) -> None:
    """Kill another process and the programs that it has started."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGSTOP)  # It must not notice their deaths and fail its jobs.
        kill_descendants(pid)
        os.kill(pid, signal.SIGKILL)


def is_computing(pid: int, thread: int) -> bool:
    """Return whether a thread stays on a CPU, unlike one that wakes briefly to await the GIL."""
    for _ in range(5):
        if _status(Path(f"/proc/{pid}/task/{thread}"))[:1] != [b"R"]:
            return False
        time.sleep(0.002)
    return True


def _has_own_proc() -> bool:
    """Return False if /proc is missing, or has the pids of another namespace."""
    return os.path.realpath("/proc/self") == f"/proc/{os.getpid()}"


def _status(folder: Path) -> list[bytes]:
    try:
        return (folder / "stat").read_bytes().rpartition(b")")[2].split()
    except OSError:  # It has exited.
        return []


def memory_used() -> int:
    """Return this process's resident memory in bytes. Without /proc, return its peak."""
    try:
        with open("/proc/self/statm", "rb", buffering=0) as file:
            return int(file.read(256).split()[1]) * mmap.PAGESIZE
    except FileNotFoundError:
        import resource  # noqa: PLC0415 - Windows doesn't have it

        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def handle_signals(on_signal: Callable[[int], None]) -> Callable[[], None]:
    """Call ``on_signal`` for SIGTERM and SIGINT. Return a function that undoes this."""
    if threading.current_thread() is not threading.main_thread():
        raise WorkerError(
            "install_signal_handlers() must be called from the main thread, not "
            f"{threading.current_thread().name!r}. Use stop() to stop a worker in another thread."
        )

    def handler(number: int, frame: FrameType | None) -> None:
        on_signal(number)

    before = {number: signal.signal(number, handler) for number in SIGNALS}
    _handlers.add(handler)

    def restore() -> None:
        _handlers.discard(handler)
        for number, previous in before.items():
            signal.signal(number, previous)

    return restore
