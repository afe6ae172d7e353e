"""Run a leased job in a thread, and make it do one thing at a time."""

from queue import SimpleQueue

from tests.races.threads import Background
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django import current_job
from vtrr_django.execution.run import Runner

_RUNNING = {}


def obey():
    """The body of a task. It calls functions until it gets one that ends the job."""
    attempt = _RUNNING[current_job().token]
    attempt.replies.put(True)
    while True:
        function, ends = attempt.commands.get(timeout=WAIT_TIMEOUT)
        if ends:
            return function()
        try:
            attempt.replies.put(function())
        except Exception as error:  # noqa: BLE001 - the test's thread raises it
            attempt.replies.put(error)


class Attempt:
    """``has_started`` is false if the worker has not called the task."""

    def __init__(self, lease):
        self.lease, self.job = lease, lease.job
        self.commands, self.replies = SimpleQueue(), SimpleQueue()
        _RUNNING[self.job.token] = self
        self._thread = Background(self._run)
        self.has_started = self.replies.get(timeout=WAIT_TIMEOUT)
        if not self.has_started:
            self._thread.result()

    def _run(self):
        try:
            Runner().run(self.lease)
        finally:
            del _RUNNING[self.job.token]
            self.replies.put(False)

    def call(self, function):
        self.commands.put((function, False))
        if isinstance(reply := self.replies.get(timeout=WAIT_TIMEOUT), Exception):
            raise reply
        return reply

    def end(self, error=None):
        def leave():
            if error is not None:
                raise error

        self.commands.put((leave, True))
        self._thread.result()
