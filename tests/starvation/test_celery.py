"""A real Celery worker that is busy with one queue when another gets jobs."""

from contextlib import ExitStack

import pytest

from tests.contrib.celery.conftest import _django_db_helper  # noqa: F401 - a fixture
from tests.runners import runners

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.extended]

OTHER = "unique"  # Any of the runner's other queues would do.


@pytest.fixture
def start(tmp_path, django_db_setup, django_db_blocker):
    with django_db_blocker.unblock(), ExitStack() as stack:
        yield lambda kind, **options: type(kind.__name__, (kind,), options)(tmp_path, stack)


def flood(runner, kind, seconds, count):
    for number in range(count):
        runner.enqueue(f"{kind} {number}", ["sleep", seconds], kind=kind, partition_key="large")
    runner.attempts(f"{kind} {runner.slots}", 1)


def started(runner):
    """Return the queue of each job that has started."""
    return [label.split()[0] for label in runner.journal.first_words("start")]


@pytest.mark.parametrize("kind", [runners.OneCeleryTask, runners.MakeFair])
def test_a_job_does_not_wait_for_a_flood_in_another_queue(start, kind):
    runner = start(kind, plain={"PREFETCH": 10})
    flood(runner, "plain", 0.1, 150)
    runner.enqueue(OTHER, kind=OTHER, partition_key="small")
    before = len(started(runner))
    runner.attempts(OTHER, 1)
    assert before < 100
    assert started(runner).index(OTHER) - before <= 4 * runner.slots


@pytest.mark.parametrize(("slots", "cost"), [(1, "weight"), (4, "weight"), (4, "runtime")])
def test_make_fair_gives_busy_queues_equal_parts_of_the_time(start, slots, cost):
    runner = start(runners.MakeFair, slots=slots, plain={"PREFETCH": 10, "COST": cost})
    seconds = {OTHER: 0.8, "plain": 0.1}
    for kind, length in seconds.items():
        flood(runner, kind, length, 200)
    since = len(started(runner))
    runner.until(lambda: sum(map(seconds.get, started(runner)[since:])) >= 7 * slots)
    used = [started(runner)[since:].count(kind) * seconds[kind] for kind in seconds]
    assert min(used) / max(used) > 0.5
