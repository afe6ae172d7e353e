"""Start a lease's index scans after the rows that an old snapshot keeps alive.

While any session can still see a finished job, PostgreSQL keeps its index entries, and each scan
from the start of an index visits them. If leases keep reading that many entries, they start from
remembered positions instead: a tenant's saved head, and a recent time for new and due jobs.

A job can appear behind a position, as when its transaction commits late. Positions are therefore
forgotten after ``KEEP_SECONDS``, and whenever a lease finds nothing.
Until then, ``COST="runtime"`` relies on the partitions' stored numbers of slots.
Concurrency limits, rates and ``RESERVE`` stay exact.
"""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import Any

MANY_ENTRIES = 5000
"""A lease that reads fewer dead index entries than this has little to gain from positions."""

KEEP_SECONDS = 1.0

MARGIN = 500_000
"""Positions are this many microseconds early, so that short transactions commit ahead of them."""

_MAX_KEYS = 200


class Positions:
    """One process's positions in one queue. Threads need no lock, as every value expires."""

    def __init__(self) -> None:
        self._long_scans = 0
        self._remembered: tuple[float, dict[str, Any]] = 0.0, {}

    @property
    def are_needed(self) -> bool:
        """Whether scans stay long, which suggests that an old snapshot keeps dead rows."""
        return self._long_scans > 1

    def current(self) -> dict[str, Any] | None:
        """Return the next lease's positions (see ``positions.sql``), or None for full scans."""
        until, positions = self._remembered
        return positions if time.monotonic() < until else None

    def record_full_scan(self, found: dict[str, int] | None, keys: Collection[str]) -> None:
        """Remember where to start the next scans. ``found`` is None if this one was short."""
        self._long_scans = self._long_scans + 1 if found else 0
        if found and self.are_needed:
            self._remembered = time.monotonic() + KEEP_SECONDS, {**found, "keys": [*keys]}

    def record_use(self, used: dict[str, Any], keys: Collection[str]) -> None:
        """Add the tenants that a lease has just served, so that their next scans are short too."""
        until, positions = self._remembered
        if positions is used and len(used["keys"]) < _MAX_KEYS and set(keys) - set(used["keys"]):
            self._remembered = until, {**used, "keys": [*{*keys, *used["keys"]}]}

    def forget(self) -> None:
        self._remembered = 0.0, {}
