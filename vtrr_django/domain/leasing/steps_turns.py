"""Decide whether a job that has used its ``TIME_SLICE`` should give its slot to another tenant.

The decision predicts the next lease, as if the job were waiting again. With ``COST="weight"``, each
``TIME_SLICE`` costs one *turn* (a weight of 1), and only the last costs the job's weight.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from vtrr_django.domain.leasing.fairness import UNCONTESTED, Contender, after_charge, choose
from vtrr_django.domain.settings.config import QueueConfig

MAX_WAITING: Final = 20
"""The number of waiting tenants that are read. A new tenant is always near the front."""

TIE: Final = 0.01
"""A waiting tenant goes first unless it is ahead by more than this many turns or seconds."""


class Standing(NamedTuple):
    """A tenant's position in the competition for slots.

    ``tag`` is its virtual time, ``held`` the number of slots that it holds, ``quick`` whether its
    last job was short, and ``head_id`` its next job's id, if any.
    """

    key: str
    tag: float
    share: float
    held: int = 0
    quick: bool = False
    head_id: str = ""


class Standings(NamedTuple):
    """The paused and waiting tenants of a queue, from which running jobs decide whether to yield.

    ``paused`` has the running jobs' tenants that are paused, or whose queue is. ``waiting`` has the
    first tenants that could start a job now. If the engine was asked about one job, it adds that
    job's tenant (``own``), the seconds of its run time already counted as service (``charged``),
    the queue's ``virtual_time``, and the slots that each tenant holds.
    """

    paused: Collection[str] = ()
    waiting: Sequence[Standing] = ()
    own: Standing | None = None
    charged: float = 0.0
    virtual_time: float = 0.0

    def rivals(self, key: str) -> list[Standing]:
        return [one for one in self.waiting if one.key != key]


class YieldDecision(NamedTuple):
    """The tenant to yield to, if any, and what to add to the virtual time of the job's tenant."""

    rival: Standing | None
    advance: float


def next_turn(
    standings: Standings, config: QueueConfig, weight: int, runtime: float
) -> YieldDecision | None:
    """Decide whether a job yields after ``runtime`` seconds, or return None if no tenant waits."""
    own, current = standings.own, standings.virtual_time
    if own is None or not (rivals := standings.rivals(own.key)):
        return None
    if config.cost == "weight":
        start = tag = max(own.tag - (weight - 1) / own.share, current)
        kept = tag + weight / own.share
    elif standings.charged == UNCONTESTED:  # The engine charges nothing for this lease.
        start = tag = max(own.tag, current)
        kept = after_charge(own.tag, config.time_slice or 0.0, runtime, own.share, current)
    else:
        start, kept = max(own.tag, current), own.tag
        tag = after_charge(own.tag, runtime - standings.charged, runtime, own.share, current)
    tie = TIE / own.share
    returning = own._replace(tag=tag + tie, held=max(0, own.held - 1), quick=False)
    order = sorted([*rivals, returning], key=lambda one: one.tag)
    contenders = (Contender(one.held, one.share, one.quick) for one in order)
    winner = order[choose(contenders, reserved=False) or 0 if config.cost == "runtime" else 0]
    if winner is returning:
        return YieldDecision(None, kept - own.tag)
    # The older job wins a tie. Tenants that take turns must therefore differ slightly, or a new
    # tenant would wait for all of them.
    behind = min(max(winner.tag - tag, 0.0), tie) + tie * random.uniform(0.01, 0.1)  # noqa: S311
    return YieldDecision(winner, start + behind - own.tag)
