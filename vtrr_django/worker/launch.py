"""Turn ``vtrr_worker`` into a small parent process whose children rerun the command line.

A fork would lose the threads that the project started, such as a ``QueueListener``'s, and is unsafe
with many libraries. The parent doesn't load the project, so it adds little memory.
"""

from __future__ import annotations

import ast
import contextlib
import inspect
import json
import linecache
import logging
import os
import signal
import sys
import traceback
from dataclasses import asdict
from pathlib import Path
from types import FrameType
from typing import NoReturn

from vtrr_django.domain.context.environment import original_environment
from vtrr_django.exceptions import VTRRError
from vtrr_django.execution.logs import logger
from vtrr_django.execution.summary import format_summary
from vtrr_django.worker.parent import LoadsOnlyOnceError, Parent, ParentOptions
from vtrr_django.worker.process import SIGNALS, flush_output, handle_signals, repeat_command

_CHILD, _PARENT, _FORK = "VTRR_WORKER_CHILD", "VTRR_WORKER_PARENT", "VTRR_WORKER_FORK"


def become_parent(options: ParentOptions, *, verbose: bool) -> NoReturn:
    """Exec the program that supervises worker processes. Signals are blocked until it starts."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    # An editable installation may depend on an import hook instead of sys.path.
    paths = [*map(os.path.abspath, sys.path), str(Path(__file__).parents[2])]
    environment = {**original_environment(), _PARENT: json.dumps([paths, asdict(options), verbose])}
    code = (
        f"import json,os,sys; sys.path[:] = json.loads(os.environ['{_PARENT}'])[0]; "
        f"from {__name__} import main; main()"
    )
    flush_output()
    # -S skips sitecustomize, which would instrument the parent and could change the environment.
    repeat_command(["-P", "-S", "-c", code, *sys.orig_argv[1:]], environment)


def inherited_files() -> list[int]:
    """Return the descriptors of the socket and memory shared with the parent, or [] without one."""
    return [int(file) for file in os.environ.pop(_CHILD, "").split()]


def must_fork() -> bool:
    """Return whether the command was restarted to use ``--start-method=fork``, and warn if so."""
    if restarted := bool(os.environ.pop(_FORK, "")):
        logger.warning(
            "The project failed to load in a second process, perhaps because it binds a port or "
            "takes a lock. Worker processes are forked instead. Use --start-method=fork to skip "
            "the failed attempt."
        )
    return restarted


def main() -> None:
    """Run the parent."""
    _, options, verbose = json.loads(os.environ.pop(_PARENT))
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    parent = Parent(ParentOptions(**options), _launch, reaps_orphans=True)
    late_signals: list[int] = []
    handle_signals(late_signals.append)  # They must not kill a parent that has finished.
    try:
        summary = parent.run()
    except LoadsOnlyOnceError:
        if late_signals:
            return
        os.environ[_FORK] = "1"
        _run_command()
    except VTRRError as error:
        sys.exit(f"CommandError: {error}")
    if verbose:
        with contextlib.suppress(BrokenPipeError):  # The reader has exited.
            os.write(1, f"{format_summary(summary)}\n".encode())


def _launch(channel: int, ledger: int) -> NoReturn:
    for file in (channel, ledger):
        os.set_inheritable(file, True)
    os.environ[_CHILD] = f"{channel} {ledger}"
    _run_command()


def _run_command() -> NoReturn:
    for number in SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])  # noqa: S606 - our own command


def is_debugged() -> bool:
    """Return whether pdb or pydevd, which debugpy and PyCharm use, is running this process."""
    # pdb removes its trace function while it has no breakpoints, and coverage tools have one too.
    return "pydevd" in sys.modules or any(_module(frame) == "bdb" for frame in _callers())


def script_cleans_up() -> bool:
    """Return whether the script calls Django inside a ``with`` or ``try``/``finally`` block."""
    script: list[FrameType] = []
    for frame in _callers():
        is_django = _module(frame).startswith("django.core.management")
        script = [] if is_django else [*script, frame]
        if frame.f_code.co_name == "<module>":  # Its callers are tools such as coverage.
            break
    return any(map(_cleans_up, script))


def _cleans_up(frame: FrameType) -> bool:
    try:
        tree = ast.parse("".join(linecache.getlines(frame.f_code.co_filename)))
    except SyntaxError:  # The file has changed since Python read it.
        return False
    return any(
        node.lineno <= frame.f_lineno <= (node.end_lineno or 0)
        for node in ast.walk(tree)
        if isinstance(node, ast.With) or (isinstance(node, ast.Try) and node.finalbody)
    )


def _callers() -> list[FrameType]:
    return [frame for frame, _ in traceback.walk_stack(inspect.currentframe())]


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
