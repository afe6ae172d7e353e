"""The ledger of the ``guide`` scenario detects each kind of failure."""

import pytest

from tests.chaos.guide_ledger import GuideLedger
from tests.races.journal import Entry

POOL, MAIN, TIMESTAMP = 1, 2, 0.0
ROWS = {"a.pdf": "digest"}

ACCEPTED = ("accepted", {"a": ["a.pdf", "digest"]}, TIMESTAMP)
STARTED = ("started", "a", 0, MAIN, TIMESTAMP)
ENDED = ("ended", "a")
COMPLETED = ("history", ["a"], {})
FAILED = ("history", [], {"a": "OperationalError"})
FAULT = ("fault", "killed worker", TIMESTAMP)
CRON_BEGAN = ("cron began", TIMESTAMP)
CRON_FAILED = ("cron ended", 1, "CommandError")
OUTAGE = [("outage began", TIMESTAMP), ("outage ended", TIMESTAMP)]
SUCCESS = [ACCEPTED, STARTED, ENDED, COMPLETED]


def find_problems(lines, rows, left):
    ledger = GuideLedger()
    ledger.update([Entry(POOL, what, tuple(words)) for what, *words in lines])
    _, problems = ledger.evaluate(rows, left)
    return problems


def test_a_good_run_has_no_problems():
    lines = [ACCEPTED, FAULT, CRON_BEGAN, *OUTAGE, CRON_FAILED, STARTED, ENDED, COMPLETED]
    assert find_problems(lines, ROWS, 0) == []


@pytest.mark.parametrize(
    ("lines", "rows", "left", "problem"),
    [
        ([ACCEPTED, STARTED, COMPLETED], ROWS, 0, "missing from the journal"),
        (SUCCESS, {"a.pdf": "another digest"}, 0, "missing from the task's rows"),
        ([ACCEPTED, STARTED, ENDED], ROWS, 0, "missing from the history"),
        ([ACCEPTED, STARTED, FAILED], {}, 0, "Job a failed"),
        (SUCCESS, ROWS, 1, "left in the queue"),
        ([*SUCCESS, FAULT], ROWS, 0, "no backlog"),
        ([*OUTAGE, CRON_BEGAN, CRON_FAILED], {}, 0, "Cron's command failed"),
    ],
    ids=["journal", "rows", "history", "failed", "left", "no backlog", "cron"],
)
def test_a_problem_is_reported(lines, rows, left, problem):
    [reported] = find_problems(lines, rows, left)
    assert problem in reported
