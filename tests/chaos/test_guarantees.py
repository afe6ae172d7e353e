"""A small version of each ``make chaos`` scenario."""

import pytest

from tests import launcher, services
from tests.chaos.scenarios import SCENARIOS

QUICK = ("redis", "resume-sqlite")
OPTIONS = ("--jobs=600", "--kills=5", "--faults=1")
GUIDE_OPTIONS = ("--jobs=100", "--kills=4", "--faults=1", "--outage=5")


@pytest.mark.extended
@pytest.mark.parametrize(
    "name", [pytest.param(n, marks=() if n in QUICK else pytest.mark.slow) for n in SCENARIOS]
)
def test_no_accepted_job_is_lost(name):
    for program in SCENARIOS[name].missing_programs():
        services.need_program(program)
    options = GUIDE_OPTIONS if SCENARIOS[name].guide else OPTIONS
    with launcher.start("-m", "tests.chaos", name, *options) as run:
        try:
            ended = run.end(seconds=280)
        finally:
            run.terminate()  # After a timeout, this lets it stop its servers.
            run.join()
    assert ended.status == 0, ended.out + ended.err
