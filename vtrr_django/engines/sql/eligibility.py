"""The rule that brings one partition's row up to date with its jobs and limits. It has no query."""

from __future__ import annotations

from dataclasses import dataclass

from vtrr_django.domain.leasing.fairness import after_release
from vtrr_django.engines.sql.partition_rows import PartitionRow, PartitionUpdate


@dataclass(frozen=True, slots=True)
class Eligibility:
    """A partition's locked row, and the facts that decide whether it can be leased from now.

    Attributes:
        period: The queue's current busy period. Virtual times from another one don't count.
        head: The next job's id and negated priority. None if it has no ready job, or is paused.
        is_full: Whether it runs as many jobs as its limit allows.
        blocked_until: When to check again, if a rate or a throttle holds its jobs back.
    """

    row: PartitionRow
    period: int
    head: tuple[str, int] | None
    is_full: bool
    blocked_until: int | None

    @property
    def is_eligible(self) -> bool:
        return self.head is not None and not self.is_full and self.blocked_until is None

    @property
    def is_activated(self) -> bool:
        """Whether it joins the partitions that compete for leases."""
        was_eligible = self.row.eligible and self.row.period == self.period
        return self.is_eligible and not was_eligible

    @property
    def is_deactivated(self) -> bool:
        """Whether it must be checked again after the commit, so that no job is stranded.

        That includes a full partition that was already inactive, because one of its jobs may have
        finished since they were counted, without seeing that it is at its limit.
        """
        if self.is_eligible or self.blocked_until is not None:
            return False
        return self.row.eligible or self.is_full

    def update(self, queue_time: float, refund: int | None) -> PartitionUpdate:
        """Set the row's virtual time, and return the values to save.

        ``queue_time`` is the queue's virtual time. ``refund`` is the weight of the partition's jobs
        that were leased, but then released without running.
        """
        row = self.row
        if row.period != self.period:
            row.virtual_time = row.leased_tag = 0.0
        if self.is_activated:  # It has earned no credit while it was inactive.
            row.virtual_time = max(row.virtual_time, queue_time)
        if refund is not None:
            row.virtual_time = after_release(row.virtual_time, refund, row.effective_share)
        return row.update(self.head, self.is_full, self.period, self.blocked_until)
