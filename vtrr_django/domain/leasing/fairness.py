"""The formulas of the fairness rule. The Redis engine repeats them in Lua.

The rule is start-time fair queueing (P. Goyal, H. M. Vin, H. Cheng, "Start-time Fair Queueing",
SIGCOMM 1996) with D concurrent workers, SFQ(D) (W. Jin, J. S. Chase, J. Kaur, "Interposed
Proportional Sharing for a Storage Service Utility", SIGMETRICS 2004). Despite the name, it is not
the "Virtual-Time Round-Robin" of Nieh, Vaill and Zhong (2001).

Each partition (tenant) has a virtual time, which is the *tag* of its next job. The smallest tag is
leased first. The queue's virtual time is the largest such minimum so far, and a partition that
becomes eligible is raised to it. Only the next job has a tag, so changing a share or limit also
affects waiting jobs. ``rounds.py`` moves the queue's time on if new tenants keep it standing still.

``COST="runtime"`` charges seconds instead of weights. Run times are only known afterwards, so
:func:`choose` first compares how many worker slots the partitions hold.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import chain
from typing import NamedTuple

FIRST_TAG = 1.0
"""The queue's virtual time, and so the first job's tag, when a busy period begins."""

UNCONTESTED = -1.0
"""Replaces a lease's charged seconds if it is using a slot that no other partition wanted."""

QUICK_SECONDS = 0.2
"""A job that runs for less than this counts as short (``quick``)."""

OVERHEAD, OVERHEAD_BYTES = 0.001, 16 * 1024
"""The seconds charged to lease and finish a job, and the payload bytes that cost as much."""

MAX_LEAD_RUNS, MAX_LEAD_SECONDS = 4, 60.0
"""The most that a tenant can be ahead. The seconds cover others' jobs that aren't charged yet."""

MAX_OWED_JOBS = 10
"""How many jobs a tenant can stay behind the queue's virtual time, with ``COST="weight"``."""

FRONT_SIZE = 4
"""How many of the tenants with the lowest virtual times compete for each slot."""


class Contender(NamedTuple):
    """A tenant competing for a slot. It has ``held`` slots. ``quick``: its last job was short."""

    held: int
    share: float
    quick: bool


def contenders(waiting: Iterable[Contender]) -> dict[int, Contender]:
    """Return the tenants that compete for a slot, by their index in the order of virtual times.

    They are the first ``FRONT_SIZE``, the one with the fewest slots per share of all that hold any,
    and the first that holds none. No tenant behind that one competes. An engine finds them all in
    its indexes, however many tenants have running jobs.
    """
    front, rest = {}, enumerate(waiting)
    for index, one in rest:
        front[index] = one
        if not one.held:
            break
    if len(front) <= FRONT_SIZE:
        return front
    _, least_loaded = min(
        (one.held / one.share, index) for index, one in chain(front.items(), rest) if one.held
    )
    return {
        index: one
        for index, one in front.items()
        if index < FRONT_SIZE or index == least_loaded or not one.held
    }


def choose(waiting: Iterable[Contender], *, reserved: bool) -> int | None:
    """Return the index of the tenant that gets a free slot, or None to keep it free.

    ``waiting`` is sorted by virtual time. One of its :func:`contenders` is skipped if another, even
    with this slot, would hold no more slots per share. A ``reserved`` slot (see ``RESERVE``) only
    goes to a tenant without a slot.

    Short jobs spend much of a slot's time on being leased, and soon free it. Their tenant may
    therefore hold one extra slot, but not at the expense of a tenant that has none.
    """
    front = contenders(waiting)
    last = front[max(front)]
    if reserved:
        return None if last.held else max(front)
    least = min((one.held + 1) / one.share for one in front.values())
    idle = math.inf if last.held else 1 / last.share
    return next(
        index
        for index, (held, share, quick) in front.items()
        if (held - quick) / share < least and held / share < idle
    )


def prefetch_kind(key: str, *, quick: bool, crowded: bool) -> object:
    """Return a label for tenant ``key``. One slot may only prefetch from tenants with one label.

    A job that waits behind a long one counts as holding the slot, so only tenants whose last job
    was short (``quick``) share a label. In a ``crowded`` queue, with more waiting tenants than jobs
    to lease, the others share a second one, or thousands of new tenants would be leased one by one.
    """
    return quick if quick or crowded else key


def after_lease(tag: float, cost: float, share: float, current: float) -> float:
    """Return a tenant's virtual time, which was ``tag``, after leasing a job of ``cost``.

    It is at most a few jobs, or one turn, behind the queue's ``current`` time. If a huge job ends a
    round, this tenant's whole backlog would otherwise go before the next new tenant.
    """
    return max(tag + cost / share, current - max(1.0, MAX_OWED_JOBS * cost / share))


def after_release(virtual_time: float, weight: float, share: float) -> float:
    """Return a partition's virtual time after jobs of ``weight`` were released without starting.

    This may be below the queue's virtual time. Otherwise, a tenant whose job is prefetched behind
    a slow one could lose its turn in every round.
    """
    return virtual_time - weight / share


def overhead(payload_bytes: int) -> float:
    """Return the seconds of service that leasing and finishing a job cost, beyond its run time."""
    return OVERHEAD * (1 + payload_bytes // OVERHEAD_BYTES)


def after_charge(
    virtual_time: float, seconds: float, runtime: float, share: float, current: float
) -> float:
    """Return a tenant's virtual time after charging ``seconds`` of a job's ``runtime`` so far.

    The result is at most a few such jobs ahead of ``current``, the queue's virtual time. Otherwise
    a tenant that keeps getting slots because it holds few would build up an endless debt.
    """
    start = max(virtual_time, current)
    most = current + (MAX_LEAD_RUNS * runtime + MAX_LEAD_SECONDS) / share
    return max(start, min(start + seconds / share, most))


def after_run(
    virtual_time: float, seconds: float, runtime: float, share: float, current: float
) -> tuple[float, float]:
    """Return the result of :func:`after_charge`, and the queue's new virtual time.

    What exceeds the tenant's largest lead advances the queue instead. Otherwise neither time would
    move, and a tenant that is further ahead would never be reached.
    """
    charged = after_charge(virtual_time, seconds, runtime, share, current)
    excess = max(virtual_time, current) + seconds / share - charged
    return charged, current + max(0.0, excess)
