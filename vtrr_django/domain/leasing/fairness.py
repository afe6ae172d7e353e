"""The formulas of the fairness rule. The Redis engine repeats them in Lua.

The rule is start-time fair queueing (P. Goyal, H. M. Vin, H. Cheng, "Start-time Fair Queueing",
SIGCOMM 1996) with D concurrent workers, SFQ(D) (W. Jin, J. S. Chase, J. Kaur, "Interposed
Proportional Sharing for a Storage Service Utility", SIGMETRICS 2004). Despite the name, it is not
the "Virtual-Time Round-Robin" of Nieh, Vaill and Zhong (2001).

Each partition has a virtual time, which is the start tag of its next job. The smallest tag is
leased first. When a partition becomes eligible, its virtual time is raised to the queue's, which is
the largest tag leased so far. Only the next job has a tag, so changing a share or limit also
affects waiting jobs.
"""

from __future__ import annotations

FIRST_TAG = 1.0
"""The start tag of the first job of a busy period, and virtual time when it begins."""

ESTIMATE_SMOOTHING = 0.2
"""The weight of the latest run in the average run time."""

INITIAL_ESTIMATE = 1.0
"""The assumed run time, in seconds, of a task that a partition has not run yet."""


def after_lease(tag: float, cost: float, share: float) -> float:
    """Return the partition's virtual time after a job of ``cost`` was leased at ``tag``."""
    return tag + cost / share


def after_release(virtual_time: float, weight: float, share: float) -> float:
    """Return a partition's virtual time after jobs of ``weight`` were released without starting.

    This may be below the queue's virtual time. Otherwise, a tenant whose job is prefetched behind
    a slow one could lose its turn in every round.
    """
    return virtual_time - weight / share


def after_charge(
    virtual_time: float, seconds: float, share: float, current_virtual_time: float
) -> float:
    """Return a partition's virtual time after a charge, or a refund if ``seconds`` is negative.

    A refund stops at the queue's virtual time, so that unused time can't be saved up.
    """
    moved = virtual_time + seconds / share
    if seconds < 0:
        return max(moved, min(virtual_time, current_virtual_time))
    return moved


def initial_charge(average: float | None) -> float:
    """Return the seconds to charge when a job is leased, which is half of the average.

    Charging the whole average and refunding the difference would break the fairness bound.
    """
    return (INITIAL_ESTIMATE if average is None else average) / 2


def new_average(average: float | None, runtime: float) -> float:
    """Return the exponentially weighted running average after one more run."""
    return runtime if average is None else average + ESTIMATE_SMOOTHING * (runtime - average)
