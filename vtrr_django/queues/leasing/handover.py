"""Let a Celery worker have the jobs that ``vtrr_worker`` has refused."""

from __future__ import annotations

import math
import threading
import time
from contextlib import suppress
from typing import Final

from vtrr_django.queues.enqueuing.base import BaseQueue

STEP_SECONDS: Final = 0.05
"""Jobs that become due within one such step share a timer."""


class Handover:
    """Sends triggers when refused jobs are due, before this worker's next poll finds them again.

    Delayed triggers would pile up in the broker while no Celery worker is running. Timers also
    keep other jobs from waiting for a broker that is down or full.
    """

    def __init__(self, queue: BaseQueue) -> None:
        self._queue = queue
        self._last_step = 0
        self._sending = threading.Lock()

    def send_triggers_in(self, delay: float) -> None:
        """Call this once the jobs' outcomes have been saved."""
        now = time.monotonic()
        step = math.ceil((now + delay) / STEP_SECONDS)
        if self._queue.config.celery_queue is None or step == self._last_step:
            return
        self._last_step = step
        timer = threading.Timer(step * STEP_SECONDS - now, self._send_triggers)
        timer.name, timer.daemon = f"vtrr-handover-{self._queue.name}", True
        with suppress(RuntimeError):  # Python is exiting, so the next reclaim sends them.
            timer.start()

    def _send_triggers(self) -> None:
        if not self._sending.acquire(blocking=False):
            return  # Timers must not pile up behind a slow broker.
        try:
            if (dispatcher := self._queue.dispatcher) is not None:
                dispatcher.dispatch(self._queue.config.max_concurrency)
        finally:
            self._sending.release()
