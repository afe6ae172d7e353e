"""The environment variables that this interpreter was started with.

A project or an instrumentation tool may note in ``os.environ`` that it has done its setup, so a
repeated command line must not inherit later changes.
"""

from __future__ import annotations

import os
import sys
from functools import cache
from pathlib import Path


@cache
def original_environment() -> dict[str, str]:
    """Return the process's initial environment from ``/proc``, or else that at the first call."""
    try:
        arguments, entries = _read("cmdline"), _read("environ")
    except OSError:  # There is no /proc, or the process has changed its user.
        return dict(os.environ)
    # setproctitle overwrites both records. A fork that runs another command has its parent's.
    if arguments != sys.orig_argv or not all(entry.find("=") > 0 for entry in entries):
        return dict(os.environ)
    return dict(entry.split("=", 1) for entry in reversed(entries))  # The first duplicate wins.


def _read(name: str) -> list[str]:
    return os.fsdecode(Path("/proc/self", name).read_bytes()).removesuffix("\0").split("\0")
