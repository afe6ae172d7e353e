"""The token bucket of a ``RATE``, which the workers of one or more queues share.

A worker reserves tokens, leases up to that many jobs, and then settles (spends the tokens it used).
Spending them only then keeps a slow lease from starting jobs closer together than the rate allows.

With a rate by weight, a job's cost is only known once it is leased. One worker at a time therefore
reserves one token, and settles the job's whole cost. The next job waits until that debt is repaid.

Queues that are waiting for tokens take turns by the same rule as tenants (see ``fairness``). A
queue's share is the sum of its waiting tenants' shares. Times are microseconds since the epoch.

On PostgreSQL, ``buckets.sql`` repeats the changes.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from vtrr_django.domain.settings.rates import MAX_WAIT, SECOND, Rate

RESERVATION: Final = 5 * SECOND
"""After this time, a reservation's worker is assumed to have died, and its tokens are spent."""

RETRY: Final = SECOND // 10
"""How soon to retry if another worker has reserved the tokens, or it is another queue's turn."""

RETRY_BY_WEIGHT: Final = SECOND // 50
"""The same for a rate by weight, whose interval can be far too short to poll at."""

MIN_HOLD, MAX_HOLD = SECOND // 4, SECOND
"""The bounds of how long a token is kept for the queue whose turn it is."""

CREDIT: Final = 5
"""The number of missed turns that a queue can make up for, such as while its workers were busy."""

WAKEUP_PRECISION: Final = SECOND // 100
"""A Celery trigger that arrives up to this much too late still counts as on time."""


@dataclass
class SharedBucket:
    """The JSON-serializable token bucket of a queue's ``RATE``. Times are in Unix microseconds.

    Attributes:
        empty_at: When the bucket was empty. It has gained tokens at the rate since then.
        reserved: The (tokens, expiry) set aside for each lease request in progress, by its id.
        virtual_time, tags: The virtual time of the bucket, and of each queue that shares it.
        waiting: For each queue that was denied a token, until when tokens are kept for it.
        active: The same for queues that got tokens and may have more jobs. They may have no free
            worker, so only half of the burst is kept for them.
        wakeup_at: When the next Celery trigger arrives for jobs that a limit is holding back.
    """

    empty_at: int | None = None
    reserved: dict[str, tuple[int, int]] = field(default_factory=dict)
    virtual_time: float = 0.0
    tags: dict[str, float] = field(default_factory=dict)
    waiting: dict[str, int] = field(default_factory=dict)
    active: dict[str, int] = field(default_factory=dict)
    wakeup_at: int = 0


@dataclass(frozen=True, kw_only=True, slots=True)
class Reservation:
    """A request for ``wanted`` rate tokens. ``share`` is None if no other queue has the rate."""

    id: str
    queue: str
    rate: Rate
    wanted: int
    share: float | None

    def reserve(self, bucket: SharedBucket, now: int) -> tuple[int, int]:
        """Reserve tokens. Return their number and, if there are none, the microseconds to wait."""
        for other, (count, expires) in list(bucket.reserved.items()):
            if expires <= now:
                del bucket.reserved[other]
                bucket.empty_at = self.rate.spend(bucket.empty_at, now, count)
        free = self._free(bucket, now)
        if self.share is not None:
            free = self._take_turn(bucket, now, self.share, free)
        count = min(self.wanted, free)
        if count <= 0:
            return 0, self._wait(bucket, now)
        bucket.reserved[self.id] = count, now + RESERVATION
        return count, 0

    def settle(self, bucket: SharedBucket, now: int, used: int) -> int | None:
        """Spend ``used`` tokens, free the rest, and return microseconds to wait if none remain."""
        reserved, _ = bucket.reserved.pop(self.id, (0, 0))
        if used < reserved:
            bucket.active.pop(self.queue, None)
        if not used:
            return None
        bucket.empty_at = self.rate.spend(bucket.empty_at, now, used)
        if self.share is not None:
            bucket.tags[self.queue] = bucket.tags.get(self.queue, 0.0) + used / self.share
            if self.rate.by_weight:  # The queue must not lose its turn while the debt is repaid.
                bucket.active[self.queue] = self._next_token(bucket, now) + self._hold
        return None if self._free(bucket, now) > 0 else self._wait(bucket, now)

    def _free(self, bucket: SharedBucket, now: int) -> int:
        reserved = sum(count for count, _ in bucket.reserved.values())
        if reserved and self.rate.by_weight:
            return 0
        return self.rate.tokens(bucket.empty_at, now) - reserved

    def _wait(self, bucket: SharedBucket, now: int) -> int:
        wait = self.rate.available_at(bucket.empty_at) - now
        if wait > 0:
            return min(wait, MAX_WAIT)
        return RETRY_BY_WEIGHT if self.rate.by_weight else min(self.rate.interval, RETRY)

    def _next_token(self, bucket: SharedBucket, now: int) -> int:
        return max(now, self.rate.available_at(bucket.empty_at))

    @property
    def _hold(self) -> int:
        return min(max(self.rate.refill, MIN_HOLD), MAX_HOLD)

    def _take_turn(self, bucket: SharedBucket, now: int, share: float, free: int) -> int:
        """Return how many of the free tokens the queue may have, and record that it wants more."""
        tags = bucket.tags
        tag = max(tags.get(self.queue, 0.0), bucket.virtual_time - CREDIT / share)
        tags[self.queue] = tag
        bucket.waiting.pop(self.queue, None)

        def is_behind(queues: dict[str, int]) -> bool:
            return any(until > now and tags[queue] < tag for queue, until in queues.items())

        if is_behind(bucket.waiting):
            free = 0
        elif is_behind(bucket.active):
            free -= self.rate.burst // 2
        if free > 0:
            bucket.virtual_time = max(bucket.virtual_time, tag)
            bucket.active[self.queue] = now + self._hold
        else:
            bucket.waiting[self.queue] = self._next_token(bucket, now) + self._hold
        return free


class Refund(NamedTuple):
    """Rate tokens to put back. ``leases`` has (microseconds since spent, token count) pairs."""

    rate: Rate
    leases: list[tuple[int, int]]

    def apply(self, bucket: SharedBucket, waited: int) -> None:
        """Refund the tokens. ``waited`` is the microseconds it took to get the bucket's lock."""
        for held, count in self.leases:
            if bucket.empty_at is not None:
                bucket.empty_at = self.rate.refund(bucket.empty_at, held + waited, count)


class Wakeup(NamedTuple):
    """A request to wake a Celery worker. ``own`` is when the running trigger was due."""

    delay: int
    own: int | None

    def apply(self, bucket: SharedBucket, now: int) -> tuple[int | None, int]:
        """Return a new trigger's due time (None if a pending one suffices), and the delay.

        Both are in microseconds. The running trigger doesn't count, even if it arrived early.
        """
        at, sent = now + self.delay, bucket.wakeup_at
        if sent != self.own and now < sent <= at + WAKEUP_PRECISION:
            return None, sent - now
        bucket.wakeup_at = at
        return at, self.delay
