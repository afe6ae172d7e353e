"""Find live jobs in queues that are no longer configured, by scanning key names."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Final

from vtrr_django.domain.job import OrphanedJobs
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis import inspect
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.exceptions import ConfigurationError, QueueTaken

_SCAN_COUNT, _PAGES = 1000, 10

_MAX_QUEUES: Final = 20

_MAX_KEYS: Final = 200
"""An empty queue also has a ``meta`` key if it had ``RELIABLE_ENQUEUE``."""

_META = re.compile(r"vtrr:(\{?)([A-Za-z0-9_-]{1,64})(\}?):meta")
"""Matches the key that has a field for every live job."""


def find_orphans(declared: Sequence[Commands]) -> list[OrphanedJobs]:
    """Count the live jobs of other queues in the Redis database that these queues share.

    Only the first 10,000 keys are scanned. In a cluster, only one node is.
    """
    first = declared[0]
    known = {commands.keys["meta"] for commands in declared}
    keys = sorted(set(_meta_keys(first)) - known)[:_MAX_KEYS]
    found = (jobs for key in keys if (jobs := _count_jobs(first, key)))
    return list(islice(found, _MAX_QUEUES))


def _meta_keys(commands: Commands) -> Iterator[str]:
    cursor: Any = 0
    for _ in range(_PAGES):
        command = ("SCAN", cursor, "MATCH", "vtrr:*:meta", "COUNT", _SCAN_COUNT)
        cursor, keys = commands.call(*command)
        yield from map(text, keys)
        if int(cursor) == 0:
            return


def _count_jobs(declared: Commands, key: str) -> OrphanedJobs | None:
    """Count the live jobs of the queue that owns a Redis ``key``. Return None if there are none."""
    match = _META.fullmatch(key)
    if match is None or bool(match[1]) != bool(match[3]):
        return None
    config = QueueConfig(options={"HASH_TAG": bool(match[1])})
    try:
        depth = inspect.depth(Commands(match[2], config, declared.client, mode="read"))
    except (ConfigurationError, QueueTaken):
        return None
    if not depth.ready + depth.scheduled + depth.leased:
        return None
    return OrphanedJobs(
        queue=match[2],
        place=f"the Redis database of queue {declared.queue!r}",
        ready=depth.ready,
        scheduled=depth.scheduled,
        leased=depth.leased,
    )
