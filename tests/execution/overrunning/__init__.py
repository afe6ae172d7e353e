"""Jobs that run until their soft time limit, in places that used to swallow it."""

import logging
import os
import threading
import time
import weakref
from pathlib import Path

from vtrr_django import SoftTimeLimitExceeded

GIVE_UP_SECONDS = 5


class SlowHandler(logging.Handler):
    """Releases the GIL and catches exceptions, like the standard handlers."""

    def emit(self, record):
        try:
            time.sleep(0.002)
            Path(os.devnull).write_text(self.format(record))
        except Exception:  # noqa: BLE001 - as in logging.StreamHandler
            self.handleError(record)


class Resource:
    def __del__(self):
        time.sleep(0.002)


logger = logging.Logger("overrunning")  # noqa: LOG001 - independent of the project's settings
logger.addHandler(SlowHandler())


def log():
    logger.info("Still running.")


def finalize():
    Resource()
    time.sleep(0.001)


def call_back():
    weakref.finalize(threading.Event(), time.sleep, 0.002)
    time.sleep(0.001)


def overrun(how):
    """Repeat an action until the soft limit, then clean up in the same way. Return the result."""
    action = {"log": log, "finalize": finalize, "call back": call_back}[how]
    try:
        repeat(action, GIVE_UP_SECONDS)
    except SoftTimeLimitExceeded:
        repeat(action, 0.05)  # A second exception would fail the job.
        return "interrupted"
    return "not interrupted"


def repeat(action, seconds):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        action()
