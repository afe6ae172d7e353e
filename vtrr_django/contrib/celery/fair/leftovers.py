"""Pass on the tasks that were stored before a change of routes left their queue undeclared.

``queues="all"`` then no longer covers that queue, but a worker that consumes it must run its tasks.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Final

from vtrr_django.contrib.celery.broker import acquire_app_producer
from vtrr_django.contrib.celery.fair.all_queues import former_queue
from vtrr_django.contrib.celery.fair.coverage import uncovered
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.way_back import has_message_next, publish, send_ready
from vtrr_django.domain.job import LeasedJob
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.logs import Outage
from vtrr_django.execution.maintenance import MaintenanceStep
from vtrr_django.queues.queue import Queue

CHECK_SECONDS: Final = 2.0
"""Processes that still have the old routes may store more, and countdowns may end."""

CHUNK: Final = 20
"""The feeder returns to its own queues after this many messages."""


class Leftovers:
    """Moves such tasks to the broker, in fair order."""

    def __init__(self, fair: FairOptions, hooks: WorkerHooks) -> None:
        self._fair, self._hooks = fair, hooks
        self._steps: dict[str, MaintenanceStep | None] = {}

    def forward(self, consumed: Iterable[str]) -> float:
        """Check those of a worker's queues that are due, and return when to call this again."""
        due = math.inf
        for source in consumed if self._fair.covers_all else ():
            if source not in self._steps:
                self._steps[source] = self._create_step(source)
            if (step := self._steps[source]) is not None:
                if step.is_due and (pause := step.try_run()):
                    step.due = time.monotonic() + pause
                due = min(due, step.due)
        return due

    def _create_step(self, source: str) -> MaintenanceStep | None:
        queue = former_queue(self._fair.app, source) if uncovered(self._fair, [source]) else None
        if queue is None:
            return None
        outage = Outage(f"passing the tasks of {source} to the broker", {"queue": queue.name})
        step = MaintenanceStep(
            lambda: self._send(queue, source, step), CHECK_SECONDS, 0, outage, self._hooks
        )
        return step

    def _send(self, queue: Queue, source: str, step: MaintenanceStep) -> None:
        if not has_message_next(queue):
            return
        queue.source.with_grace(queue.source.reclaim_before)
        with acquire_app_producer(self._fair.app) as producer:
            send = partial(self._publish, source, producer)
            results = list(islice(send_ready(queue, send, self._fair.may_repeat), CHUNK))
        queue.archive()
        if len(results) == CHUNK:
            step.due = 0

    def _publish(self, source: str, producer: object, message: HeldMessage, job: LeasedJob) -> None:
        # Its exchange may lead to another queue by now.
        publish(self._fair.app, producer, replace(message, exchange="", routing_key=source), job)
