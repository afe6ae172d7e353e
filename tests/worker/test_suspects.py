"""Jobs that may have crashed a worker: the parent's rules, and workers without a parent."""

import threading

from tests.worker.fakes import BlockedJob, MemorySource, burst, running, wait_until
from vtrr_django.execution import suspects
from vtrr_django.execution.suspects import Suspects


def test_a_suspect_runs_while_no_other_lease_is_held():
    source, held = MemorySource(), []
    source.task(lambda context: threading.Event().wait(0.001))
    source.task(lambda context: held.append(len(source.leased)), name="suspect")
    for number in range(200):
        source.put(**({"task": "suspect", "timeouts": 2} if number % 20 == 19 else {}))
    assert burst(source, concurrency=4).succeeded == 200
    assert held == [1] * 10


def test_one_expired_lease_makes_no_suspect():
    source, blocked = MemorySource(), BlockedJob()
    source.task(blocked, name="blocked")
    source.task(lambda context: None)
    source.put(task="blocked", timeouts=1)
    with running([source], concurrency=2):
        wait_until(blocked.began.is_set)
        source.put(timeouts=1)
        wait_until(lambda: source.completed == 1)
        blocked.go.set()
    assert source.completed == 2


def test_a_group_is_in_quarantine_after_two_of_its_jobs_have_crashed():
    memory = Suspects()
    memory.crashed([("a", 1)], 0)
    memory.crashed([("a", 1)], 0)
    memory.crashed([("b", 2), ("c", 3)], 0)  # Either one may be innocent.
    memory.crashed([("d", 2), ("e", 3)], 0)
    assert memory.names(0) == set("abcde")
    memory.crashed([("b", 2)], 0)
    assert memory.names(1) == {*"abcde", 2}
    for job_id in "xy":
        memory.survived(job_id, 2)
    assert 2 in memory.names(2)
    memory.survived("z", 2)
    memory.survived("c", 3)
    assert memory.names(3) == set("abde")


def test_a_quarantine_ends_without_further_crashes():
    memory = Suspects()
    memory.crashed([("a", 1)], 0)
    memory.crashed([("b", 1)], 0)
    assert 1 not in memory.names(suspects.QUARANTINE_SECONDS)


def test_postponed_jobs_are_spread_out():
    memory = Suspects()
    delays = [memory.postpone(1, 0) for _ in range(100)]
    assert (delays[:3], delays[-1]) == ([0.5, 1.0, 1.5], suspects.MAX_DELAY)
    assert memory.postpone(2, 0) == 0.5
