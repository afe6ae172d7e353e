"""The ledgers of the ``guide`` scenario detect each kind of failure."""

import pytest

from tests.chaos.guide_atomic_ledger import BATCH_SIZE, KILL_POINTS, OUTAGES, AtomicLedger
from tests.chaos.guide_ledger import DATABASE_OUTAGE, GuideLedger
from tests.races.journal import Entry

POOL, MAIN, TIMESTAMP = 1, 2, 0.0
ROWS = {"a.pdf": "digest"}

ACCEPTED = ("accepted", {"a": ["a.pdf", "digest"]}, TIMESTAMP)
STARTED = ("started", "a", 0, MAIN, TIMESTAMP)
ENDED = ("ended", "a")
COMPLETED = ("history", ["a"], {})
FAILED = ("history", [], {"a": "OperationalError"})
FAULT = ("fault", "killed worker", TIMESTAMP)
REFUSED = ("refused", 500, TIMESTAMP)
CRON_BEGAN = ("cron began", TIMESTAMP)
CRON_FAILED = ("cron ended", 1, "CommandError")
OUTAGE = [("outage began", TIMESTAMP), ("outage ended", TIMESTAMP)]
SUCCESS = [ACCEPTED, STARTED, ENDED, COMPLETED]


def read(ledger, lines):
    ledger.update([Entry(POOL, what, tuple(words)) for what, *words in lines])
    return ledger


def find_problems(lines, rows, left):
    _, problems = read(GuideLedger(), lines).evaluate(rows, left)
    return problems


def test_a_good_run_has_no_problems():
    lines = [ACCEPTED, FAULT, CRON_BEGAN, *OUTAGE, CRON_FAILED, STARTED, ENDED, COMPLETED]
    assert find_problems(lines, ROWS, {"Jobs": 0}) == []


def test_uploads_may_fail_without_the_database():
    lines = [ACCEPTED, ("fault", DATABASE_OUTAGE, TIMESTAMP), REFUSED, STARTED, ENDED, COMPLETED]
    assert find_problems(lines, ROWS, {}) == []


@pytest.mark.parametrize(
    ("lines", "rows", "left", "problem"),
    [
        ([ACCEPTED, STARTED, COMPLETED], ROWS, {}, "missing from the journal"),
        (SUCCESS, {"a.pdf": "another digest"}, {}, "missing from the task's rows"),
        ([ACCEPTED, STARTED, ENDED], ROWS, {}, "missing from the history"),
        ([ACCEPTED, STARTED, FAILED], {}, {}, "Job a failed"),
        (SUCCESS, ROWS, {"Jobs": 1}, "Jobs left in the queue"),
        (SUCCESS, ROWS, {"Jobs": 0, "Unsent jobs": 1}, "Unsent jobs left in the queue"),
        ([ACCEPTED, FAULT, REFUSED, *SUCCESS[1:]], ROWS, {}, "An upload failed"),
        ([*SUCCESS, FAULT], ROWS, {}, "no backlog"),
        ([*OUTAGE, CRON_BEGAN, CRON_FAILED], {}, {}, "Cron's command failed"),
    ],
    ids=["journal", "rows", "history", "failed", "left", "unsent", "refused", "no backlog", "cron"],
)
def test_a_problem_is_reported(lines, rows, left, problem):
    [reported] = find_problems(lines, rows, left)
    assert problem in reported


def sent(number, kind="plain", *, rolls_back=False):
    return ("sent", number, "ann", kind, rolls_back)


def answered(number, status=200, seconds=0.1):
    return ("answered", number, status, seconds)


def saved(number, kind="plain", *, is_unsent=False):
    return [sent(number, kind), ("on commit", number, is_unsent), answered(number)]


def ran(number, part=0):
    return [("part started", number, part), ("part ended", number, part)]


def killed(number, point, *, is_unsent=True):
    kill = ("web killed", number, point, is_unsent)
    return [sent(number), kill, answered(number, None), *ran(number)]


def during(outage, lines):
    return [("redis outage", outage), *lines, ("redis outage", None)]


FAULTS = {
    **{point: killed(number, point) for number, point in enumerate(KILL_POINTS, 100)},
    **{
        name: [*during(name, saved(number, is_unsent=True)), *ran(number)]
        for number, name in enumerate(OUTAGES, 200)
    },
    "at random": [("web killed at random", POOL)],
}
MEMBERS = [line for part in range(BATCH_SIZE) for line in ran(1, part)]
BATCH = [*saved(1, "batch"), *MEMBERS]
CALLBACK = ("called back", 1, BATCH_SIZE)
ORDERED = [*saved(1, "ordered"), *saved(2, "ordered")]
ROLLED_BACK = [sent(1, rolls_back=True), answered(1)]
SLOW = [line for n in (1, 2, 3) for line in [*saved(n)[:2], answered(n, seconds=5), *ran(n)]]


def evaluate_atomic(lines, committed, without=None):
    """Evaluate the lines after one of each fault, whose uploads have all committed."""
    faults = [line for name in FAULTS if name != without for line in FAULTS[name]]
    numbers = [words[0] for what, *words in faults if what == "sent"]
    return read(AtomicLedger(), [*faults, *lines]).evaluate({*numbers, *committed})


def test_good_atomic_uploads_are_counted():
    lines = [
        *BATCH,
        CALLBACK,
        *saved(2, "ordered"),
        *saved(3, "ordered"),
        *ran(2),
        *ran(2),
        *ran(3),
        sent(4, rolls_back=True),
        *during("freeze", [answered(4, seconds=5)]),
        sent(5),
        answered(5, None),
    ]
    columns, problems = evaluate_atomic(lines, [1, 2, 3])
    assert problems == []
    assert [*columns.values()] == ["10", "8 / 2", "1 / 2", "2 / 1 / 1", "3 / 1", "0", "1"]


ATOMIC_PROBLEMS = {
    "its job was lost": (saved(1), [1]),
    "was rolled back, but its job ran": ([*ROLLED_BACK, *ran(1)], []),
    "was not rolled back": ([*ROLLED_BACK, ("on commit", 1, False), *ran(1)], [1]),
    "has no row": (saved(1), []),
    "got status 500": ([sent(1), answered(1, 500)], []),
    "got no response": ([sent(1), answered(1, None), sent(2), answered(2, None)], []),
    "skipped its on_commit() callback": ([sent(1), answered(1), *ran(1)], [1]),
    "called back 0 times": (BATCH, [1]),
    "called back 2 times": ([*BATCH, CALLBACK, CALLBACK], [1]),
    "called back before": ([*BATCH[:-1], CALLBACK, BATCH[-1]], [1]),
    "before its jobs completed": ([*BATCH, ("called back", 1, BATCH_SIZE - 1)], [1]),
    "started after upload 2": ([*ORDERED, *ran(2), *ran(1)], [1, 2]),
    "started during upload 1": ([*ORDERED, ran(1)[0], *ran(2), ran(1)[1]], [1, 2]),
    "were slow": (during("freeze", SLOW), [1, 2, 3]),
    "had no unsent job": (killed(1, KILL_POINTS[0], is_unsent=False), [1]),
}


@pytest.mark.parametrize("problem", ATOMIC_PROBLEMS)
def test_a_problem_of_an_atomic_upload_is_reported(problem):
    _, [reported] = evaluate_atomic(*ATOMIC_PROBLEMS[problem])
    assert problem in reported


@pytest.mark.parametrize("fault", FAULTS)
def test_a_missing_fault_is_reported(fault):
    _, [reported] = evaluate_atomic([], [], without=fault)
    assert fault in reported


def test_an_outage_only_counts_if_it_leaves_a_job_in_the_database():
    lines = [*during("freeze", saved(1)), *ran(1)]
    _, [reported] = evaluate_atomic(lines, [1], without="freeze")
    assert "No Redis freeze" in reported
