"""The failed attempts that a process keeps between saves."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, NamedTuple

MAX_BURST: Final = 1000
"""The number of attempts that a process can save at once, after a time with few failures."""

PER_SAVE: Final = 50
"""The number in each save while failures continue. More would soon displace all older rows."""


class RetriedAttempt(NamedTuple):
    """A failed attempt that will be retried. ``at`` is monotonic time. Unknown values are ""."""

    job_id: str
    at: float
    worker_id: str
    error_class: str
    reason: str
    partition_key: str


@dataclass(slots=True)
class AttemptBuffer:
    """Holds up to ``limit`` attempts. Beyond that, the tenant with the most loses its oldest."""

    limit: int = field(default=MAX_BURST, compare=False)
    _by_tenant: dict[str, deque[RetriedAttempt]] = field(default_factory=dict)
    _count: int = 0

    def __iter__(self) -> Iterator[RetriedAttempt]:
        return chain.from_iterable(self._by_tenant.values())

    def append(self, attempt: RetriedAttempt) -> None:
        self._by_tenant.setdefault(attempt.partition_key, deque()).append(attempt)
        if self._count < self.limit:
            self._count += 1
            return
        longest = max(self._by_tenant.values(), key=len)
        dropped = longest.popleft()
        if not longest:
            del self._by_tenant[dropped.partition_key]

    def extend(self, attempts: Iterable[RetriedAttempt]) -> None:
        for attempt in attempts:
            self.append(attempt)

    def successor(self) -> AttemptBuffer:
        """Return the buffer for the next save, which also gets the room that this one has left."""
        return AttemptBuffer(min(MAX_BURST, self.limit - self._count + PER_SAVE))
