"""What a worker sends to lease jobs, and what it gets back.

A *slot* is a thread or process that runs one job at a time. A *prefetch* is the jobs that are
leased together for one slot, which runs them one after another.
"""

from __future__ import annotations

import math
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count, islice
from typing import NamedTuple

from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.domain.settings.config import QueueConfig

PREFETCH_BYTES = 64 * 1024
"""A prefetch only gets further jobs while its payloads fit in this size."""

REPORT_SECONDS = 5.0
"""How often the workers of a queue with ``RESERVE`` report their slots."""

OFTEN_SECONDS = 2.0
"""How often the workers of a queue with ``RELIABLE_ENQUEUE`` renew their leases, at least.

After Redis has lost the leases, no job starts until they have had time for that."""

_SILENCE_SECONDS, _MAX_SILENCE_SECONDS = 10.0, 60.0


@dataclass(frozen=True, slots=True)
class LeaseRequest:
    """A request to save the ``outcomes`` of finished jobs, and then lease up to ``count`` jobs.

    Attributes:
        worker_id: The name to store with each new lease.
        lease_seconds: How long the new leases last.
        prefetches: How many jobs each free slot wants. If it is empty, each job has its own slot.
        capacity: The worker's slots. ``LocalSource`` adds the other workers' slots before it calls
            the engine. With 0, no slot is kept free for ``RESERVE``.
        token_prefix: The start of each new lease token, by which the leases can be found if their
            process dies or the reply is lost.
        reclaim_deadline: After this ``time.monotonic()``, the engine must not reclaim expired
            leases. The request has hung, so their workers may have been cut off too.
        passes_lock: It is one of two requests, between which a lock's next job becomes ready. The
            engine may wait for the second, which leases, to decide whether the queue is idle.
        checks_database: The worker can answer a reply's ``needs_database_check``.
        renews_often: The worker renews its leases every ``OFTEN_SECONDS``.
    """

    outcomes: Sequence[Outcome] = ()
    count: int = 0
    worker_id: str = ""
    lease_seconds: float = 0.0
    prefetches: tuple[int, ...] = ()
    capacity: int = 0
    token_prefix: str = ""
    reclaim_deadline: float = math.inf
    passes_lock: bool = False
    checks_database: bool = False
    renews_often: bool = False

    def unreserved(self, config: QueueConfig) -> int | None:
        """Return how many slots may be busy before ``RESERVE`` applies. None means all."""
        if not (self.capacity and config.reserve):
            return None
        return min(self.capacity, config.limit or self.capacity) - config.reserve

    @property
    def silence(self) -> float:
        """How long to wait for the worker to report its jobs, including one hung connection."""
        longest = _SILENCE_SECONDS if self.renews_often else _MAX_SILENCE_SECONDS
        return min(self.lease_seconds, longest)

    def new_token(self) -> str:
        """Return an unguessable token, with room for a 20-character suffix in the limit of 64."""
        return (self.token_prefix + secrets.token_hex(16))[:44]


class Wait(NamedTuple):
    """Seconds until a limit lets a job start. With ``whole_queue``, it applies to all tenants.

    ``is_roll_call`` is whether workers are reporting their jobs, after Redis may have lost them.
    """

    seconds: float
    whole_queue: bool = False
    is_roll_call: bool = False


@dataclass(slots=True)
class LeaseReply:
    """The result of a :class:`LeaseRequest`.

    Attributes:
        accepted: For each outcome, whether it was saved. False means that its lease was lost.
        jobs: The leased jobs, in fair order.
        wait: When a rate or throttle lets the next job start, if one is holding jobs back.
        busy_slots: The slots in use by all workers, if the engine counted them for ``RESERVE``.
        is_costly: Each request slows down the later ones, so fewer and larger ones are better.
        is_partial: The outcomes were saved, but a second request, for the jobs, got no reply.
        needs_database_check: No job was leased, because another worker found the database down.
    """

    accepted: list[bool] = field(default_factory=list)
    jobs: list[LeasedJob] = field(default_factory=list)
    wait: Wait | None = None
    busy_slots: int = 0
    is_costly: bool = False
    is_partial: bool = False
    needs_database_check: bool = False


def assign_slots(prefetches: Sequence[int], n: int) -> list[int]:
    """Deal ``n`` jobs in turn to slots that want ``prefetches`` jobs. Return each job's slot."""
    if len(prefetches) == 1 and n <= prefetches[0]:
        return [0] * n
    rounds = range(min(n, max(prefetches, default=0)))
    dealt = [slot for turn in rounds for slot, size in enumerate(prefetches) if size > turn]
    return [*dealt[:n], *islice(count(len(prefetches)), max(0, n - len(dealt)))]


def new_prefix() -> str:
    """Return 12 random characters that identify one process, or one of its requests."""
    return secrets.token_hex(6)
