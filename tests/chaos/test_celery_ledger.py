"""The ledger of the Celery scenarios detects each kind of failure."""

import pytest

from tests.chaos.celery_run import CeleryLedger
from tests.races.journal import Entry

POOL, MAIN = 1, 2
KILLED = (0, "killed", POOL, "pool")


def accepted(name):
    return (MAIN, "accepted", name, 0, POOL)


def run(name):
    return (POOL, "started", name, 0, name, MAIN), (POOL, "ended", name, name, False)


@pytest.mark.parametrize(
    ("lines", "failed", "left", "problem"),
    [
        ([], [], 1, "left in the queue"),
        ([(0, "sent", ["plain-1", "plain-2"]), *run("plain-1")], [], 0, "plain-2 neither"),
        ([*run("plain"), *run("repeatable")] * 2, [], 0, "plain started twice"),
        ([accepted("plain")], ["plain"], 0, "should not have failed"),
        ([accepted("repeatable"), KILLED], ["repeatable"], 0, "should not have failed"),
        ([accepted("plain-1"), accepted("plain-2"), KILLED], ["plain-1", "plain-2"], 0, "2 jobs"),
    ],
    ids=["left", "lost", "repeated", "not killed", "not repeated", "not started"],
)
def test_a_problem_is_reported(lines, failed, left, problem):
    ledger = CeleryLedger()
    ledger.update([Entry(pid, what, tuple(words)) for pid, what, *words in lines])
    _, [reported] = ledger.evaluate([(name, name, 0, "") for name in failed], left)
    assert problem in reported
