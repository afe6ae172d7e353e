"""The scorecard's workloads. Each runs in a new simulation, and returns its results by name."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial

from tests.scorecard.simulation import Simulation

SLOTS = 8

Scores = dict[str, float]


def _percentile(values: Sequence[float], percent: int) -> float:
    return sorted(values)[len(values) * percent // 100]


def _waits_of_users(simulation: Simulation) -> Scores:
    waits = simulation.waits("user")
    seconds = [wait.seconds for wait in waits]
    scores = {
        "median wait, s": _percentile(seconds, 50),
        "p90 wait, s": _percentile(seconds, 90),
        "longest wait, s": max(seconds),
    }
    if simulation.now.heavy_jobs:
        scores["heavy jobs first, p90"] = _percentile([wait.heavy_jobs for wait in waits], 90)
    return scores


def mix(simulation: Simulation, seconds: float, backlogs: int = 50) -> Scores:
    """Two users a second send a 0.2 s job each, beside backlogs of 30 s jobs."""
    begin = 2 * backlogs * 30 / SLOTS
    simulation.add_backlogs("heavy", backlogs, 30)
    simulation.add_users(2, 0.2, begin, begin + seconds)
    simulation.run(SLOTS, begin + seconds)
    return _waits_of_users(simulation)


def paid(simulation: Simulation, seconds: float, backlogs: int = 5) -> Scores:
    """Backlogs of 2 s jobs have shares of 10 and 1, and users take half of the capacity."""
    simulation.add_backlogs("heavy paid", backlogs, 2, share=10)
    simulation.add_backlogs("heavy free", backlogs, 2)
    simulation.add_users(SLOTS / 2 / 0.2, 0.2, 0, seconds)
    simulation.run(SLOTS, seconds)
    ratio = simulation.seconds_used("heavy paid") / simulation.seconds_used("heavy free")
    return {"time of shares 10:1": ratio}


def stream(simulation: Simulation, jobs_each: int = 1) -> Scores:
    """A tenant enqueues three jobs, while 20 new users are always waiting for four slots."""

    def arrive() -> None:
        simulation.add_user([1] * jobs_each)[0].on_end = arrive

    for _ in range(20 + 4):
        arrive()
    simulation.run(4, 3)
    *_, third = simulation.enqueue("acme", [1] * 3)
    simulation.run(4, 1500, until_start_of=third)
    return {"jobs before the third": simulation.wait_of(third).jobs if third.start else math.inf}


def rush(simulation: Simulation, seconds: float) -> Scores:
    """New users bring 110% of the capacity in 10 s jobs. Of those users, 3% have three."""
    dice, time, work_each = simulation.dice, 0.0, 10.6
    while (time := time + dice.expovariate(1.1 * SLOTS / work_each)) < seconds:
        lengths = [dice.uniform(5, 15) for _ in range(3 if dice.random() < 0.03 else 1)]
        simulation.at(time, partial(simulation.add_user, lengths))
    simulation.run(SLOTS)
    return _waits_of_users(simulation)


def upload(simulation: Simulation, backlogs: int = 50) -> Scores:
    """A user sends ten 1 s jobs, beside backlogs of 10 s jobs."""
    simulation.add_backlogs("heavy", backlogs, 10)
    simulation.run(SLOTS, 3 * backlogs)
    *_, last = simulation.add_user([1] * 10)
    simulation.run(SLOTS, until_start_of=last)
    return {"heavy jobs before the last": simulation.wait_of(last).heavy_jobs}


def trace(simulation: Simulation, jobs: Sequence[tuple[float, str, float]], slots: int) -> Scores:
    """Play jobs of (arrival, tenant, seconds). The tenants' keys begin with "user" or "heavy"."""
    for arrival, tenant, seconds in jobs:
        simulation.at(arrival, partial(simulation.enqueue, tenant, [seconds]))
    simulation.run(slots)
    return _waits_of_users(simulation)
