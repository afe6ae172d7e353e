"""Read and decode what Redis stores about partitions. ``lib/partitions.lua`` has the formats."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import PartitionStats, tenant_may_run
from vtrr_django.domain.leasing.limits import TenantLimits
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.codec import text, tick_time
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.rates import decode_limits

NO_JOBS: Final = "0 0 0 "
"""The start of the record of a partition without jobs."""

_PARTITIONS_PER_SCRIPT: Final = 1000

# As in the scripts, a corrupt value is treated as missing.
_RECORD: Final = re.compile(rb"(\d+) (\d+) (\d+) \d+ \S+ (.*)", re.DOTALL)
_SETTINGS: Final = re.compile(r"(\S+) (\S+) (\S+) (\d)")


class Settings(NamedTuple):
    """A tenant's settings. An operator's ``share`` overrides the one from ``SHARES``."""

    share: float | None
    declared_share: float
    paused: bool
    limits: TenantLimits


class PartitionRow(NamedTuple):
    """A tenant's state, with the queue's virtual time and the time in microseconds.

    ``has_head`` is whether it has a job among those that can be leased next, and ``tick`` is when
    its first ready job became ready.
    """

    key: str
    exists: bool
    leased: int
    ready: int
    scheduled: int
    has_head: bool
    settings: Settings
    virtual_time: float
    tick: bytes | None
    queue_time: float
    now: int

    @property
    def is_listed(self) -> bool:
        """Whether it has jobs, or an operator has changed one of its settings."""
        own = self.settings
        is_configured = own.share is not None or own.paused or own.limits.is_configured(self.now)
        return self.exists and bool(self.leased or self.ready or self.scheduled or is_configured)

    def stats(self, config: QueueConfig) -> PartitionStats:
        """Return the counts and the effective settings."""
        own = self.settings
        fields = own.limits.describe(config, self.now)
        # A partition stays in `blocked` until the next lease.
        has_job = self.has_head or bool(self.ready and fields.get("available_at"))
        held = own.paused, fields.get("rate_limited")
        return PartitionStats(
            partition_key=self.key,
            ready=self.ready,
            scheduled=self.scheduled,
            leased=self.leased,
            share=own.declared_share if own.share is None else own.share,
            paused=own.paused,
            oldest_ready_at=from_microseconds(tick_time(float(self.tick))) if self.tick else None,
            virtual_time=self.virtual_time,
            lag=max(0.0, self.virtual_time - self.queue_time),
            candidate=has_job and tenant_may_run(*held, fields["limit"], self.leased),
            **fields,
        )


def read_partitions(commands: Commands, keys: Sequence[str]) -> Iterator[PartitionRow]:
    """Yield a row for each key. A partition that doesn't exist has the defaults."""
    decode = cache(lambda *values: decode_settings(*(text(one or b"") for one in values)))
    for chunk in chunked(keys, _PARTITIONS_PER_SCRIPT):
        queue_time, now, *columns = commands.run("partition_stats", *chunk)
        times = float(queue_time), int(now)
        for key, record, settings, limits, virtual_time, tick in zip(chunk, *columns, strict=True):
            match = _RECORD.fullmatch(record or b"")
            leased, ready, scheduled, head = match.groups() if match else (b"0", b"0", b"0", b"")
            counts = int(leased), int(ready), int(scheduled), bool(head)
            own = decode(settings, limits)
            yield PartitionRow(key, bool(match), *counts, own, _number(virtual_time), tick, *times)


def decode_settings(settings: str, limits: str) -> Settings:
    """Decode a tenant's values in those two hashes. A missing one is ""."""
    match = _SETTINGS.fullmatch(settings)
    share, declared, limit, paused = match.groups() if match else ("-", "1", "-", "0")
    own_share = None if share == "-" else float(share)
    return Settings(own_share, float(declared), paused == "1", decode_limits(limits, limit))


def _number(value: bytes | None) -> float:
    try:
        return float(value or 0)
    except ValueError:
        return 0.0
