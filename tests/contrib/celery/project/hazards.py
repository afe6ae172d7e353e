"""More steps for the project's tasks. A worker loads them with ``--include``."""

import ctypes
import logging
import resource
import time

from tests.contrib.celery.project.tasks import _STEPS, _sleep, say
from tests.execution.overrunning import overrun


def _segfault(self, label, seconds):
    _sleep(self, label, seconds)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)


def _block_after_logging(self, label):
    """Be in a log handler at the soft limit of 1 second, and then in a blocking call."""
    handler, logger = logging.Handler(), logging.Logger(label)  # noqa: LOG001 - a private logger
    handler.emit = lambda record: (time.sleep(2), say("logged", label))
    logger.addHandler(handler)
    logger.info("This takes a while.")
    time.sleep(600)


def _retry_once_with_a_header(self, label):
    self.retry(countdown=2, headers={"cursor": 5})


_STEPS.update(
    {
        "segfault": _segfault,
        "overrun": lambda self, label, how: say("overrun", label, overrun(how)),
        "block after logging": _block_after_logging,
        "retry later with a header": _retry_once_with_a_header,
        "read the header": lambda self, label: say("cursor", self.request.headers["cursor"]),
    }
)
