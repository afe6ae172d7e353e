"""What a worker's lease is for. The engines read it from the context, like the token prefix.

A *slot* is a thread or process that runs one job at a time. It may lease a batch of jobs.
"""

from __future__ import annotations

from contextvars import ContextVar
from dataclasses import dataclass
from itertools import count, islice

from vtrr_django.domain.settings.config import QueueConfig

BATCH_BYTES = 64 * 1024
"""A batch only gets further jobs while its payloads fit in this size."""

REPORT_SECONDS = 5.0
"""How often the workers of a queue with ``RESERVE`` report their slots."""


@dataclass(slots=True)
class Demand:
    """The slots that one lease fills.

    Attributes:
        batches: The number of jobs that each slot wants. By default, each job has its own slot.
        capacity: The slots of this worker, to which its queue adds those of the others. With 0,
            none is kept free for ``RESERVE``.
        busy: The engine sets this to the number of busy slots if it has to keep some free.
    """

    batches: tuple[int, ...] = ()
    capacity: int = 0
    busy: int = 0

    def slots(self, n: int) -> list[int]:
        """Return the slot of each of ``n`` jobs. Every slot gets one before any gets a second."""
        if len(self.batches) == 1 and n <= self.batches[0]:
            return [0] * n
        rounds = range(min(n, max(self.batches, default=0)))
        dealt = [slot for turn in rounds for slot, size in enumerate(self.batches) if size > turn]
        return [*dealt[:n], *islice(count(len(self.batches)), max(0, n - len(dealt)))]

    def unreserved(self, config: QueueConfig) -> int | None:
        """Return how many slots may be busy before the next is reserved, or None if none is."""
        return self.capacity - config.reserve if self.capacity and config.reserve else None


DEMAND: ContextVar[Demand] = ContextVar("vtrr_demand", default=Demand())  # noqa: B039 - it has no capacity
