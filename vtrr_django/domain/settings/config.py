"""The settings of one queue as a frozen value; ``vtrr_django.conf`` builds it from settings."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Literal, NamedTuple

from vtrr_django.domain.settings.per_tenant import PerTenant, varies
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.domain.settings.retry import RetryPolicy

Shares = Mapping[str, float] | Callable[[str], float | None]

DEFAULT_MAX_PAYLOAD_BYTES = 1024 * 1024

MIN_RETENTION_SECONDS = 120
"""Finished jobs are kept at least this long, so that an enqueue repeated after a lost reply is
recognized. The HTTP client retries for 30 seconds."""

PARTITION_RETENTION_SECONDS = 7 * 86_400
"""How long ``PARTITION_RETENTION`` spares a finished job."""


class Prefetch(IntEnum):
    """The default ``PREFETCH``. Unlike an explicit 10, it lets very short jobs exceed that."""

    BY_TIME = 10


class Retention(IntEnum):
    """The default ``COMPLETED_RETENTION`` and ``PARTITION_RETENTION``.

    The second only extends the first. A retention that was set explicitly is an exact bound.
    """

    QUEUE = 1000
    TENANT = 100


class QueueRate(NamedTuple):
    """A queue's ``RATE``, where its bucket is stored, and all the queues that use that bucket."""

    rate: Rate
    bucket: str
    database: str
    queues: tuple[str, ...]


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueConfig:
    """The validated contents of ``VTRR["QUEUES"][name]``, and the defaults that it inherits.

    Each attribute is the lowercase name of a setting in ``docs/reference/settings.md``. Durations
    are in seconds, and a limit of None means no limit. ``options`` has the settings that only the
    engine reads, such as ``CACHE`` and ``URL``. ``has_plans`` is whether ``PARTITION_RATE`` or
    ``PARTITION_LIMIT`` depends on the tenant. ``paths`` has the place in ``settings.VTRR`` of each
    setting that is given.
    """

    engine: str = "orm"
    database: str = "default"
    celery_queue: str | None = None
    max_concurrency: int = 8
    lease_seconds: float = 60.0
    heartbeat: bool = True
    max_timeouts: int | None = 5
    reclaim_interval: float = 10.0
    reclaim_queue: str | None = None
    limit: int | None = None
    partition_limit: PerTenant[int] = None
    partition_rate: PerTenant[Rate] = None
    partition_backlog: PerTenant[int] = None
    rate: QueueRate | None = None
    reserve: int = 0
    shares: Shares | None = None
    cost: Literal["weight", "runtime"] = "weight"
    completed_retention: int | None = Retention.QUEUE
    failed_retention: int | None = None
    partition_retention: int = Retention.TENANT
    retry: RetryPolicy | None = field(default_factory=RetryPolicy)
    enqueue_on_commit: bool = True
    reliable_enqueue: bool = False
    rerun_finished_ids: bool = False
    max_payload_bytes: int = DEFAULT_MAX_PAYLOAD_BYTES
    result_ttl: float | None = 86_400.0
    batch_ttl: float | None = 7 * 86_400.0
    history_ttl: float | None = None
    max_result_bytes: int = DEFAULT_MAX_PAYLOAD_BYTES
    time_limit: float | None = None
    soft_time_limit: float | None = None
    time_slice: float | None = 30.0
    prefetch: int = Prefetch.BY_TIME
    event_loop: Literal["job", "shared"] = "shared"
    notify: bool | Literal["always"] = True
    health_max_ready: int | None = None
    health_max_wait: float | None = None
    options: Mapping[str, Any] = field(default_factory=dict)
    paths: Mapping[str, str] = field(default_factory=dict, repr=False, compare=False)
    has_plans: bool = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        has_plans = varies(self.partition_rate) or varies(self.partition_limit)
        object.__setattr__(self, "has_plans", has_plans)

    def path(self, queue: str, key: str) -> str:
        """Return where a setting is written, or else its place in the queue's entry."""
        return self.paths.get(key) or f"VTRR['QUEUES'][{queue!r}][{key!r}]"

    def has_own(self, key: str) -> bool:
        """Return whether a setting is in the queue's entry, and not inherited or a default."""
        return self.paths.get(key, "").startswith("VTRR['QUEUES']")

    @property
    def place(self) -> tuple[str | None, ...]:
        """Identifies the queue's store. Queues with the same value become unavailable together."""
        where = [self.options.get(key) for key in ("CACHE", "URL")]
        return (self.engine, *(where if any(where) else [self.database]))

    @property
    def stores(self) -> tuple[str | None, ...]:
        """Identifies the queue's store and its database, so queues can share connections."""
        return (*self.place, self.database)

    def effective_limit(self, own: int | None, declared: int | None = None) -> int | None:
        """Return a tenant's concurrency limit: an operator's (``own``), or else the settings'.

        ``declared`` is its ``PARTITION_LIMIT``, if that varies by tenant. ``RESERVE`` caps both.
        """
        default = self.partition_limit
        if default is not None and not isinstance(default, int):
            default = declared
        limit, cap = default if own is None else own, self.partition_cap
        if cap is None:
            return limit
        return cap if limit is None else min(limit, cap)

    @property
    def spared_completed(self) -> int:
        """How many of each tenant's completed jobs are kept beyond ``COMPLETED_RETENTION``."""
        return self._spared(self.completed_retention) if self.completed_retention else 0

    @property
    def spared_failed(self) -> int:
        """How many of each tenant's failed jobs are kept beyond ``FAILED_RETENTION``."""
        return self._spared(self.failed_retention)

    def _spared(self, retention: int | None) -> int:
        is_exact = self.partition_retention is Retention.TENANT and retention is not Retention.QUEUE
        return 0 if is_exact else int(self.partition_retention)

    @property
    def counts_slots(self) -> bool:
        """Whether choosing the next job depends on how many slots each tenant is using."""
        return self.cost == "runtime" or self.reserve > 0

    @property
    def locks_queue(self) -> bool:
        """Whether SQL leases must lock the whole queue, and so run one at a time."""
        return self.counts_slots or self.limit is not None

    @property
    def partition_cap(self) -> int | None:
        """The cap that ``RESERVE`` puts on every partition's limit, if it is set."""
        return max(1, self.max_concurrency - self.reserve) if self.reserve else None
