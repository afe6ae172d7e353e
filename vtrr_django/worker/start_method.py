"""Find out whether the command line can be repeated to start each worker process."""

from __future__ import annotations

import ast
import inspect
import linecache
import sys
import traceback
from types import FrameType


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
