"""Turn a ``vtrr_worker`` command line into a small parent whose children repeat that command.

A fork would lose the threads that the project started, such as a ``QueueListener``'s, and is unsafe
with many libraries. The parent doesn't load the project, so it adds little memory.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import signal
import sys
from dataclasses import asdict
from pathlib import Path
from typing import NoReturn

from vtrr_django.domain.environment import original_environment
from vtrr_django.exceptions import VTRRError
from vtrr_django.execution.summary import format_summary
from vtrr_django.worker.parent import Parent, ParentOptions
from vtrr_django.worker.process import SIGNALS, flush_output, repeat_command

_CHILD, _PARENT = "VTRR_WORKER_CHILD", "VTRR_WORKER_PARENT"


def become_parent(options: ParentOptions, *, verbose: bool) -> NoReturn:
    """Replace this interpreter with the parent. Signals wait until it has started."""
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
    """Return the channel and the ledger if the parent started this process."""
    return [int(file) for file in os.environ.pop(_CHILD, "").split()]


def main() -> None:
    """Run the parent."""
    _, options, verbose = json.loads(os.environ.pop(_PARENT))
    logging.basicConfig(format="%(asctime)s %(levelname)s %(message)s")
    parent = Parent(ParentOptions(**options), _launch, dedicated=True)
    for number in SIGNALS:  # They are ignored from when the parent has finished until it exits.
        signal.signal(number, lambda number, frame: None)
    try:
        summary = parent.run()
    except VTRRError as error:
        sys.exit(f"CommandError: {error}")
    if verbose:
        with contextlib.suppress(BrokenPipeError):  # The reader has exited.
            os.write(1, f"{format_summary(summary)}\n".encode())


def _launch(channel: int, ledger: int) -> NoReturn:
    for file in (channel, ledger):
        os.set_inheritable(file, True)
    os.environ[_CHILD] = f"{channel} {ledger}"
    for number in SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])  # noqa: S606 - our own command
