"""The ledgers of the ``guide`` scenario detect each kind of failure."""

import pytest

from tests.chaos.guide_atomic_ledger import (
    BATCH_SIZE,
    CALLBACK,
    KILL_POINTS,
    OUTAGES,
    AtomicLedger,
)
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
        (SUCCESS, ROWS, {"Jobs": 0, "Job records": 1}, "Job records left in the queue"),
        ([ACCEPTED, FAULT, REFUSED, *SUCCESS[1:]], ROWS, {}, "An upload failed"),
        ([*SUCCESS, FAULT], ROWS, {}, "no backlog"),
        ([*OUTAGE, CRON_BEGAN, CRON_FAILED], {}, {}, "Cron's command failed"),
    ],
    ids=["journal", "rows", "history", "failed", "left", "record", "refused", "no backlog", "cron"],
)
def test_a_problem_is_reported(lines, rows, left, problem):
    [reported] = find_problems(lines, rows, left)
    assert problem in reported


def sent(number, kind="plain", *, rolls_back=False, user="ann"):
    return ("sent", number, user, kind, rolls_back)


def answered(number, status=200, seconds=0.1):
    return ("answered", number, status, seconds)


def saved(number, kind="plain", *, user="ann"):
    return [sent(number, kind, user=user), ("on commit", number, []), answered(number)]


def started(number, part=0, *, leased_at=TIMESTAMP):
    return ("part started", number, part, f"{number}.{part}", leased_at)


def ended(number, part=0):
    return ("part ended", number, part)


def ran(number, part=0, **options):
    return [started(number, part, **options), ended(number, part)]


def called_back(job_id="callback", **changes):
    counts = {"total": BATCH_SIZE, "completed": BATCH_SIZE, "cancelled": 0, "failed": 0}
    call = ("called back", 1, job_id, counts | {"pending": 0} | changes)
    return [started(1, CALLBACK), call, ended(1, CALLBACK)]


def killed(number, point):
    return [sent(number), ("web killed", number, point), answered(number, None), *ran(number)]


def during(outage, lines):
    return [("redis outage", outage), *lines, ("redis outage", None)]


def lost(name="flush", lines=()):
    return [("loss began", name, TIMESTAMP), *lines, ("loss ended", name, TIMESTAMP)]


FAULTS = {
    **{point: killed(number, point) for number, point in enumerate(KILL_POINTS, 100)},
    **{
        f"Redis {name}": [*during(name, saved(number)), *ran(number)]
        for number, name in enumerate(OUTAGES, 200)
    },
    "at random": [("web killed at random", POOL)],
}
MEMBERS = [line for part in range(BATCH_SIZE) for line in ran(1, part)]
BATCH = [*saved(1, "batch"), *MEMBERS]
REDUCED_BATCH = [*BATCH[:-2], ("cancelled", 1, BATCH_SIZE - 1)]
ORDERED = [*saved(1, "ordered"), *saved(2, "ordered")]
ROLLED_BACK = [sent(1, rolls_back=True), answered(1)]
SLOW = [line for n in (1, 2, 3) for line in [*saved(n)[:2], answered(n, seconds=5), *ran(n)]]
PAUSED, RESUMING = ("paused", "ann", TIMESTAMP + 1), ("resuming", "ann")
PURGE = [("purging", "ann"), ("purged", "ann")]
LATER = TIMESTAMP + 2


def evaluate_atomic(lines, committed, without=None):
    """Evaluate the lines after one of each fault, whose uploads have all committed."""
    faults = [line for name in FAULTS if name != without for line in FAULTS[name]]
    numbers = [words[0] for what, *words in faults if what == "sent"]
    return read(AtomicLedger(), [*faults, *lines]).evaluate({*numbers, *committed})


def test_good_atomic_uploads_are_counted():
    lines = [
        *BATCH,
        *called_back(),
        *saved(2, "ordered"),
        *saved(3, "ordered"),
        *ran(2),
        *ran(2),
        *ran(3),
        sent(4, rolls_back=True),
        *during("freeze", [answered(4, seconds=5)]),
        sent(5),
        answered(5, None),
        PAUSED,
        *saved(6),
        *lost(lines=[("cancelled", 6, 0)]),
    ]
    columns, problems = evaluate_atomic(lines, [1, 2, 3, 6])
    assert problems == []
    uploads, faults = ["11", "9 / 2", "1 / 2"], ["2 / 1 / 1", "0 / 1 / 0 / 0 / 0", "1 / 1"]
    assert [*columns.values()] == [*uploads, *faults, "3 / 1", "0", "1"]


ALLOWED = {
    "leased before the pause": [*saved(1), PAUSED, *ran(1)],
    "leased after the pause": [PAUSED, *saved(1), RESUMING, *ran(1, leased_at=LATER)],
    "another tenant's pause": [PAUSED, *saved(1, user="bob"), *ran(1, leased_at=LATER)],
    "purged": [PAUSED, *saved(1), *PURGE],
    "purged from before the pause": [*saved(1, "batch"), PAUSED, *PURGE],
    "leased before the purge": [*saved(1), PAUSED, *PURGE, *ran(1)],
    "accepted during the purge": [PAUSED, PURGE[0], *saved(1), PURGE[1], RESUMING, *ran(1)],
    "retried": [*saved(1), started(1), ("part raised", 1, 0), *ran(1)],
    "cancelled member": [*REDUCED_BATCH, *called_back(completed=BATCH_SIZE - 1, cancelled=1)],
    "callback before a loss": [*BATCH, *called_back(), *lost(), *called_back()],
    "callback during a loss": [*BATCH, *lost(lines=called_back()), *called_back()],
}


@pytest.mark.parametrize("case", ALLOWED)
def test_correct_behavior_is_not_reported(case):
    _, problems = evaluate_atomic(ALLOWED[case], [1])
    assert problems == []


ATOMIC_PROBLEMS = [
    ("its job was lost", saved(1), [1]),
    ("its job was lost", [*saved(1, user="bob"), PAUSED, *PURGE], [1]),
    ("its job was lost", [PAUSED, *PURGE, *saved(1)], [1]),
    ("was rolled back, but its job ran", [*ROLLED_BACK, *ran(1)], []),
    ("was not rolled back", [*ROLLED_BACK, ("on commit", 1, []), *ran(1)], [1]),
    ("has no row", saved(1), []),
    ("got status 500", [sent(1), answered(1, 500)], []),
    ("got no response", [sent(1), answered(1, None), sent(2), answered(2, None)], []),
    ("skipped its on_commit() callback", [sent(1), answered(1), *ran(1)], [1]),
    ("were slow", during("freeze", SLOW), [1, 2, 3]),
    ("started while it was running", [*saved(1), started(1), *ran(1), ended(1)], [1]),
    ("the history had it", [*saved(1), *ran(1), ("history", ["1.0"], {}), *ran(1)], [1]),
    ("its tenant was paused", [*saved(1), PAUSED, *ran(1, leased_at=LATER)], [1]),
    ("after it was removed", [*saved(1), ("cancelled", 1, 0), *ran(1)], [1]),
    ("after it was removed", [PAUSED, *saved(1), *PURGE, RESUMING, *ran(1)], [1]),
    ("had 0 callback jobs", BATCH, [1]),
    ("had 0 callback jobs", [PAUSED, *saved(1, "batch"), *PURGE], [1]),
    ("had 2 callback jobs", [*BATCH, *called_back(), *lost(), *called_back("another")], [1]),
    ("again without a fault", [*BATCH, *called_back(), *called_back()], [1]),
    ("called back before", [*BATCH[:-1], *called_back(), BATCH[-1]], [1]),
    ("wrong counts", [*BATCH, *called_back(completed=BATCH_SIZE - 1, cancelled=1)], [1]),
    ("wrong counts", [*BATCH, *called_back(total=BATCH_SIZE + 1)], [1]),
    ("wrong counts", [*BATCH, *called_back(failed=1)], [1]),
    ("wrong counts", [*REDUCED_BATCH, *called_back()], [1]),
    ("started after upload 2", [*ORDERED, *ran(2), *ran(1)], [1, 2]),
    ("started during upload 1", [*ORDERED, started(1), *ran(2), ended(1)], [1, 2]),
    ("started during upload 1", [*ORDERED, *ran(1), started(1), *ran(2), ended(1)], [1, 2]),
]


@pytest.mark.parametrize(
    ("problem", "lines", "committed"), ATOMIC_PROBLEMS, ids=[one[0] for one in ATOMIC_PROBLEMS]
)
def test_a_problem_of_an_atomic_upload_is_reported(problem, lines, committed):
    _, [reported] = evaluate_atomic(lines, committed)
    assert problem in reported


@pytest.mark.parametrize("fault", FAULTS)
def test_a_missing_fault_is_reported(fault):
    _, [reported] = evaluate_atomic([], [], without=fault)
    assert fault in reported


def test_an_outage_only_counts_if_an_upload_commits_during_it():
    lines = [*during("freeze", ROLLED_BACK)]
    _, [reported] = evaluate_atomic(lines, [], without="Redis freeze")
    assert "during a Redis freeze" in reported
