"""Read all of a queue's jobs in one state."""

from __future__ import annotations

from collections.abc import Iterator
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
