"""The result of requeuing failed jobs."""

from __future__ import annotations


class Requeued(list[str]):
    """The ids of the jobs that were requeued.

    Attributes:
        skipped: The number of jobs that were left out, because they were stopped or cancelled.
        without_callback: The ids of these jobs' batches that can no longer call back.
    """

    def __init__(self, *ids: list[str]) -> None:
        super().__init__(*ids)
        self.skipped = 0
        self.without_callback: set[str] = set()

    def add(self, other: Requeued) -> None:
        """Include the result of another chunk."""
        self.extend(other)
        self.skipped += other.skipped
        self.without_callback |= other.without_callback


def no_callback_text(batch_id: str) -> str:
    """Return the warning about one of ``Requeued.without_callback``."""
    return (
        f"Batch {batch_id} will not call back after its requeued jobs, because the batch or its "
        "callback's arguments were deleted. If it has a callback, enqueue that task yourself."
    )
