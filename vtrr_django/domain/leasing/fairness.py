"""The formulas of the fairness rule. The Redis engine repeats them in Lua.

The rule is start-time fair queueing (P. Goyal, H. M. Vin, H. Cheng, "Start-time Fair Queueing",
SIGCOMM 1996) with D concurrent workers, SFQ(D) (W. Jin, J. S. Chase, J. Kaur, "Interposed
Proportional Sharing for a Storage Service Utility", SIGMETRICS 2004). Despite the name, it is not
the "Virtual-Time Round-Robin" of Nieh, Vaill and Zhong (2001).

Each partition has a virtual time, which is the start tag of its next job. The smallest tag is
leased first. When a partition becomes eligible, its virtual time is raised to the queue's, which is
the largest of those smallest tags so far. Only the next job has a tag, so changing a share or limit
also affects waiting jobs.

``COST="runtime"`` charges seconds instead of weights. They are only known afterwards, so the slots
that partitions hold decide first, in :func:`choose`.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import NamedTuple

FIRST_TAG = 1.0
"""The start tag of the first job of a busy period, and virtual time when it begins."""

UNCONTESTED = -1.0
"""Replaces a lease's charged seconds if it is using a slot that no other partition wanted."""

QUICK_SECONDS = 0.2
"""A job that takes less is short."""

OVERHEAD, OVERHEAD_BYTES = 0.001, 16 * 1024
"""The seconds to lease a job and save its outcome, and the payload that takes as long again."""

MAX_LEAD_RUNS, MAX_LEAD_SECONDS = 4, 60.0
"""The seconds allow for other partitions' running jobs, which are only charged at renewals."""


class Contender(NamedTuple):
    """An eligible partition, with the slots that it holds and whether its last job was short."""

    held: int
    share: float
    quick: bool


def choose(waiting: Iterable[Contender], *, reserved: bool) -> int | None:
    """Return the index of the partition that gets a free slot, or None to keep it free.

    ``waiting`` is in the order of tags. A partition is passed over if another would hold no more
    for its share even with this slot. The first that holds nothing is never passed over, so those
    behind it are not read.

    Short jobs spend much of a slot's time on being leased, and soon give it back. Their partition
    may therefore hold one more, but not at the expense of one that holds nothing.
    """
    front = []
    for one in waiting:
        front.append(one)
        if not one.held:
            break
    last = front[-1]
    if reserved:
        return None if last.held else len(front) - 1
    least = min((one.held + 1) / one.share for one in front)
    idle = math.inf if last.held else 1 / last.share
    return next(
        index
        for index, (held, share, quick) in enumerate(front)
        if (held - quick) / share < least and held / share < idle
    )


def prefetch_kind(key: str, *, quick: bool, crowded: bool) -> object:
    """Return what is equal for partitions that can share a prefetch.

    A job that waits behind a long one counts as holding its slot, so a partition whose jobs may be
    long has a prefetch to itself. If more are waiting than a lease has jobs, that changes little, and
    thousands of new tenants would be leased one at a time.
    """
    return quick if quick or crowded else key


def after_lease(tag: float, cost: float, share: float) -> float:
    """Return the partition's virtual time after a job of ``cost`` was leased at ``tag``."""
    return tag + cost / share


def after_release(virtual_time: float, weight: float, share: float) -> float:
    """Return a partition's virtual time after jobs of ``weight`` were released without starting.

    This may be below the queue's virtual time. Otherwise, a tenant whose job is prefetched behind
    a slow one could lose its turn in every round.
    """
    return virtual_time - weight / share


def overhead(payload_bytes: int) -> float:
    """Return the seconds to charge at a lease, for the work that a job's run time leaves out."""
    return OVERHEAD * (1 + payload_bytes // OVERHEAD_BYTES)


def after_charge(
    virtual_time: float, seconds: float, runtime: float, share: float, current: float
) -> float:
    """Return a partition's virtual time after a charge for a job that has run for ``runtime``.

    Its lead over the queue's ``current`` time is limited to a few such jobs. A partition that keeps
    getting slots because it holds few would otherwise build up a debt without end.
    """
    start = max(virtual_time, current)
    most = current + (MAX_LEAD_RUNS * runtime + MAX_LEAD_SECONDS) / share
    return max(start, min(start + seconds / share, most))
