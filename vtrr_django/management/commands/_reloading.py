"""Restart the worker of ``--reload``, even after a mistake that keeps Django from starting.

Django's reloader only survives such a mistake under ``runserver``.
"""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from django.apps import apps
from django.utils import autoreload

from vtrr_django.worker.process import RESTART_STATUS

POLL_INTERVAL = 1.0

logger = logging.getLogger("vtrr_django.commands")


def run_with_reloader(work: Callable[[], None]) -> None:
    """Call a function in a child process, which is restarted whenever the code changes."""
    if os.environ.get(autoreload.DJANGO_AUTORELOAD_ENV) == "true":
        autoreload.run_with_reloader(work)
        return
    signal.signal(signal.SIGTERM, lambda *args: sys.exit(0))
    with suppress(KeyboardInterrupt):
        sys.exit(_run_children())


def _run_children() -> int:
    command = autoreload.get_child_arguments()
    environment = {**os.environ, autoreload.DJANGO_AUTORELOAD_ENV: "true"}
    if "-u" in sys.orig_argv:
        environment["PYTHONUNBUFFERED"] = "1"
    while True:
        before = _modification_times()
        status = subprocess.call(command, env=environment, close_fds=False)  # noqa: S603 - our own
        if status == 1:  # Python has printed the exception.
            logger.error("The worker could not start. It will try again when a file changes.")
            while _modification_times() == before:
                time.sleep(POLL_INTERVAL)
        elif status != RESTART_STATUS:
            return status


def _modification_times() -> dict[Path, float]:
    """Return those of the imported modules, and of others that the project may import by now."""
    files = set(autoreload.iter_all_python_module_files())
    for folder in {sys.path[0] or os.curdir, *(app.path for app in apps.get_app_configs())}:
        files.update(_modules_in(folder))
    times = {}
    for file in files:
        with suppress(OSError):  # It has been deleted.
            times[file] = file.stat().st_mtime
    return times


def _modules_in(root: str) -> Iterator[Path]:
    """Yield the modules in a folder and its packages, but not in media or a virtual environment."""
    for folder, subfolders, names in os.walk(root):
        modules = [Path(folder, name) for name in names if name.endswith(".py")]
        if not modules:
            subfolders.clear()
        yield from modules
