"""vtrr-django with jobs that only report their run times. See ``benchmarks.simulate``."""

from __future__ import annotations

from typing import Any

from benchmarks.sites import vtrr
from tests.scorecard import workloads
from tests.scorecard.simulation import Simulation

clear = vtrr.clear


def simulate(workload: str, **arguments: Any) -> Any:
    return getattr(workloads, workload)(Simulation(vtrr.queue.engine), **arguments)
