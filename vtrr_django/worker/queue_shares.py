"""Divide a worker's time equally between its busy queues.

A free slot goes to the queue that holds the fewest of the worker's slots. Where that is a tie, as
it always is on a single slot, it goes to the queue that has had the least time.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(slots=True, eq=False)
class QueueShare:
    """What one queue has had of one worker.

    Attributes:
        lead: How many more seconds of the slots it has had than the least served busy queue.
        last_turn: A number that is highest for the queue that was served last.
    """

    lead: float = 0.0
    last_turn: float = 0.0

    def rank(self, slots: int) -> tuple[int, float, float]:
        """Return the sort key of a queue that holds ``slots``. The lowest gets the next one."""
        return slots, self.lead, self.last_turn


def level(shares: Iterable[QueueShare], busy: Iterable[QueueShare]) -> None:
    """Measure all leads from the least served of the ``busy`` queues, which have waiting jobs.

    An idle queue therefore saves up no time, and none owes time that no other queue wanted.
    """
    least = min((share.lead for share in busy), default=math.inf)
    for share in shares:
        share.lead = max(0.0, share.lead - least)
