"""Deliver a soft time limit or a forced stop to a job's thread, from another thread."""

from __future__ import annotations

from typing import Final

from vtrr_django.execution import coroutines
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.interrupt_call import Wakeups
from vtrr_django.execution.interruptions import Interruption

RECHECK_SECONDS: Final = 0.01
"""How often to check whether an exception still has to be delivered."""


class Delivery:
    """Raises an interruption's exception once, as soon as that is safe.

    ``outer`` is the number of coroutines that the thread was waiting for when the job started.
    """

    def __init__(self, interruption: Interruption, hooks: WorkerHooks, outer: int = 0) -> None:
        self.interruption = interruption
        self._hooks, self._outer = hooks, outer
        self._wakeups: Wakeups | None = None

    def attempt(self) -> None:
        """Do what is due, without blocking. Call this every ``RECHECK_SECONDS``."""
        interruption = self.interruption
        interruption.is_being_sent = True
        try:
            self._send()
        finally:
            interruption.is_being_sent = False
        if cancel_query := getattr(self._hooks, "cancel_query", None):
            interruption.cancel_if_due(cancel_query)

    def _send(self) -> None:
        interruption = self.interruption
        if not interruption.delivered.acquire(blocking=False):
            if self._wakeups is not None:
                self._wakeups.send_if_due()
        elif coroutines.interrupt(interruption, self._outer):
            self._wakeups = Wakeups(interruption.thread, interruption.call_seconds)
        else:
            interruption.delivered.release()
