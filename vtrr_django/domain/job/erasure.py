"""The result of erasing a tenant."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class Erasure:
    """How many jobs and stored return values (``results``) one call of ``Queue.erase()`` deleted.

    ``done`` is whether the tenant is gone. Otherwise, call ``erase()`` again. ``running`` has the
    ids of the tenant's jobs that are still running.
    """

    done: bool
    waiting: int = 0
    completed: int = 0
    failed: int = 0
    results: int = 0
    running: tuple[str, ...] = ()
