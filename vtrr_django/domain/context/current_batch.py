"""The batch whose ``with`` block is running."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any, Final, Protocol

from vtrr_django.domain.job import NewJob

logger = logging.getLogger("vtrr_django.queue")


class OpenBatch(Protocol):
    """Collects the jobs that are enqueued in a batch's ``with`` block.

    ``left_out`` names the tasks that were sent immediately instead, with a warning. ``others`` has
    the results of Django tasks on other backends. ``on_saved`` has callbacks for when the batch is
    saved. ``record`` is the ``BlockRecord`` that keeps a resumed job from enqueuing it again.
    """

    is_open: bool
    left_out: set[str]
    others: Any
    on_saved: list[Callable[[], None]]
    record: Any

    @property
    def id(self) -> str: ...
    def add(self, queue: Any, jobs: Sequence[NewJob]) -> list[str]: ...
    def without_repeats(self, queue: Any, jobs: Sequence[NewJob]) -> Sequence[NewJob]: ...


OPEN_BATCH: ContextVar[OpenBatch | None] = ContextVar("vtrr_batch", default=None)

EARLIER_CALLS: Final[dict[str, dict[str, deque[str]]]] = {}
"""What ``batches/additions.py`` has read for the running jobs, by lease token."""


def warn_if_in_batch(task_name: str, reason: str) -> None:
    """Warn, once per task and block, that a task will not become a member of the open batch."""
    if (batch := OPEN_BATCH.get()) and batch.is_open and task_name not in batch.left_out:
        batch.left_out.add(task_name)
        logger.warning(
            "Task %s is not part of batch %s, because %s. It was sent immediately, and the "
            "batch will not wait for it. Send it outside the block, or enqueue a queue's task.",
            task_name,
            batch.id,
            reason,
            extra={"task_name": task_name},
        )
