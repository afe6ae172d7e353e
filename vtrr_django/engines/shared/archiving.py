"""Bring the history up to date, before deciding that a job is in no store and not in it either."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vtrr_django.engines.base import Engine

ARCHIVE_CHUNK: Final = 500


def archive_all(engine: Engine) -> Iterator[None]:
    """Move the jobs that have finished so far from Redis to the history. Yield between chunks."""
    waiting = (engine.depth().outbox or 0) if engine.transaction_alias is None else 0
    while waiting > 0 and (moved := engine.archive(ARCHIVE_CHUNK)):
        if (waiting := waiting - moved) > 0:
            yield
