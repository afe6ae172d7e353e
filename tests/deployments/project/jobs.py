"""Jobs that report to the folder ``VTRR_TEST_FOLDER``. As a script, this is a remote worker."""

import json
import logging
import os
import signal
import sys
import time
from pathlib import Path

from tests.races.waiting import until

FOLDER = Path(os.environ["VTRR_TEST_FOLDER"])


def record(event, **details):
    with (FOLDER / event).open("a") as file:
        file.write(json.dumps(details) + "\n")


def wait(self):
    record("started")
    until((FOLDER / "go").exists, "the test")


def crash(self):
    os.kill(os.getpid(), signal.SIGKILL)


def healthy(self):
    record("started")
    time.sleep(3)


def exhaust_memory(self):
    """The test plays the part of the kernel."""
    time.sleep(0.5)
    record("out of memory")
    until((FOLDER / "go").exists, "the kill")


if __name__ == "__main__":
    from vtrr_django.client import RemoteQueue
    from vtrr_django.execution.summary import format_summary

    logging.basicConfig(level=logging.DEBUG)
    name, url, secret, seconds = sys.argv[1:]
    with RemoteQueue(name, base_url=url, secret=secret, visibility_timeout=int(seconds)) as queue:
        queue.task(name="wait")(wait)
        worker = queue.worker()
        worker.install_signal_handlers()
        sys.stdout.write(format_summary(worker.run()))
