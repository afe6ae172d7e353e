"""Read all of a queue's jobs in one state."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime
from typing import Final

from vtrr_django.domain.job import JobPage
from vtrr_django.domain.job.states import State
from vtrr_django.engines.base import Engine

PAGE_SIZE: Final = 250


def pages(
    engine: Engine, state: State, key: str | None = None, after: str | None = None
) -> Iterator[JobPage]:
    """Yield the pages of a tenant, or of all if ``key`` is None, from the cursor ``after``."""
    while True:
        yield (page := engine.jobs(state, partition_key=key, after=after, limit=PAGE_SIZE))
        if (after := page.next) is None:
            return


def enqueue_times(
    engine: Engine, state: State, key: str | None, tasks: Collection[str]
) -> Iterator[dict[str, datetime | None]]:
    """Like :func:`pages`, but only yield ids and enqueue times, optionally of some tasks' jobs."""
    after = None
    while True:
        times, after = engine.enqueue_times(state, key, tasks, after, PAGE_SIZE)
        yield times
        if after is None:
            return
