"""The result of erasing a tenant."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class Erasure:
    """What one call of ``Queue.erase()`` deleted.

    Attributes:
        done: Whether the tenant is gone from the queue. Otherwise, call ``erase()`` again.
        waiting: The number of deleted waiting jobs.
        completed: The number of deleted completed jobs.
        failed: The number of deleted failed jobs.
        results: The number of deleted return values.
        running: The ids of the tenant's jobs that are still running.
    """

    done: bool
    waiting: int = 0
    completed: int = 0
    failed: int = 0
    results: int = 0
    running: tuple[str, ...] = ()
