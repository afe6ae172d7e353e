"""Small versions of the scorecard's workloads, on each engine."""

import pytest

from tests.scorecard import workloads
from tests.scorecard.simulation import Simulation

pytestmark = [
    pytest.mark.stores("sqlite", "postgres", "redis", slow=["mariadb"]),
    pytest.mark.quick_stores("redis"),
]
costs = pytest.mark.parametrize("cost", ["weight", "runtime"])


@pytest.fixture
def simulation(store, cost):
    return Simulation(store.engine(cost=cost))


@pytest.mark.parametrize(("cost", "most"), [("runtime", 2), ("weight", 2 * 50)])
def test_light_users_wait_for_few_heavy_jobs(simulation, most):
    assert workloads.mix(simulation, 300)["heavy jobs first, p90"] <= most


@pytest.mark.extended
@costs
def test_shares_hold_beside_many_light_users(simulation):
    assert workloads.paid(simulation, 40, backlogs=3)["time of shares 10:1"] >= 8


@costs
@pytest.mark.parametrize("jobs_each", [1, pytest.param(2, marks=pytest.mark.extended)])
def test_a_third_job_starts_during_a_stream_of_new_tenants(simulation, jobs_each):
    assert workloads.stream(simulation, jobs_each)["jobs before the third"] <= 200 * jobs_each


@pytest.mark.extended
@costs
def test_most_users_in_a_rush_only_wait_for_the_excess_work(simulation):
    assert workloads.rush(simulation, 400)["median wait, s"] < 400 * 0.1


@pytest.mark.parametrize(("cost", "turns"), [("runtime", 2), ("weight", 10)])
def test_an_upload_waits_for_a_few_turns_of_each_backlog(simulation, turns):
    assert workloads.upload(simulation, backlogs=12)["heavy jobs before the last"] <= 12 * turns
