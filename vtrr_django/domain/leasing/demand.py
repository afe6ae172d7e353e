"""What a worker's lease is for. The engines read it from the context, like the token prefix.

A *slot* is a thread or process that runs one job at a time. It may lease a batch of jobs.
"""

from __future__ import annotations

from contextvars import ContextVar
from itertools import count, islice
from typing import NamedTuple

from vtrr_django.domain.settings.config import QueueConfig

BATCH_BYTES = 64 * 1024
"""A batch only gets further jobs while its payloads fit in this size."""

REPORT_SECONDS = 5.0
"""How often the workers of a queue with ``RESERVE`` report their slots."""


class Demand(NamedTuple):
    """The slots that one lease fills.

    Attributes:
        batches: The number of jobs that each slot wants. By default, each job has its own slot.
        capacity: The slots of all workers, as far as this one knows. A caller that doesn't know
            its own has 0, and keeps none free for ``RESERVE``.
    """

    batches: tuple[int, ...] = ()
    capacity: int = 0

    def slots(self, n: int) -> list[int]:
        """Return the slot of each of ``n`` jobs. Every slot gets one before any gets a second."""
        rounds = range(min(n, max(self.batches, default=0)))
        dealt = [slot for turn in rounds for slot, size in enumerate(self.batches) if size > turn]
        return [*dealt[:n], *islice(count(len(self.batches)), max(0, n - len(dealt)))]

    def reserved(self, config: QueueConfig) -> range:
        """Return the numbers of busy slots at which the next one is reserved.

        If even more are busy, the capacity is too low, and nothing is known to be scarce.
        """
        capacity = max(self.capacity, config.max_concurrency)
        return range(capacity - config.reserve, capacity) if self.capacity else range(0)


DEMAND: ContextVar[Demand] = ContextVar("vtrr_demand", default=Demand())  # noqa: B039 - immutable
