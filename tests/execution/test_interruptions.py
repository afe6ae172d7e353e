"""A soft time limit reaches the job's own code exactly once."""

import pytest

from tests.execution.overrunning import tasks
from tests.management.manage import call_worker


@pytest.mark.extended
@pytest.mark.usefixtures("transactional_db")
@pytest.mark.parametrize("rounds", [3, pytest.param(40, marks=pytest.mark.slow)])
def test_logging_and_finalizers_do_not_swallow_a_soft_limit(tmp_path, rounds):
    paths = {
        tmp_path / f"{how} {number}": how
        for number in range(rounds)
        for how in ("log", "finalize", "call back")
    }
    for path, how in paths.items():
        tasks.run.enqueue(how, str(path), partition_key="acme")
    app = {"VTRR_TEST_EXTRA_APP": "tests.execution.overrunning"}
    with call_worker("--burst", "--concurrency=3", env=app) as worker:
        ended = worker.end()
    results = {path.name: path.exists() and path.read_text() for path in paths}
    assert results == dict.fromkeys(results, "interrupted"), ended.err
    assert "Logging error" not in ended.err
