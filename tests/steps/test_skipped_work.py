"""A job fails if it ends before the place where an earlier run has stopped."""

import pytest

from tests.steps.helpers import enqueue, fails, run, run_through_crashes
from vtrr_django import Discard, Snooze
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

SKIPPED = "may have skipped work"


@pytest.fixture(params=["job", "item"])
def within(request):
    """A function that makes a task of some work, which runs at the top level or in a loop."""

    def in_item(work):
        def task(self):
            for _ in self.iterate("items", "a"):
                work(self)

        return task

    return in_item if request.param == "item" else lambda work: work


@pytest.mark.parametrize(("name", "status"), [("number", "failed"), ("row", "completed")])
def test_steps_for_the_rows_that_are_still_due(queue, within, name, status):
    due, fail = [1, 2, 3, 4], fails()

    def charge(row):
        if row == 4:
            fail()
        due.remove(row)

    def work(job):
        for number, row in enumerate(due.copy()):
            job.step(f"charge {number if name == 'number' else row}", charge, row)

    job = run(queue, within(work), interrupt=False)
    assert (job.status, SKIPPED in job.reason, due) == (
        (status, True, [4]) if name == "number" else (status, False, [])
    )


_due, _declines = [], []


def charge_row(account, key):
    if key in _declines:
        raise OSError(_declines.pop())
    _due.remove(key)


@pytest.mark.parametrize("is_filtered", [True, False])
def test_numbered_steps_that_get_the_keys_of_their_rows(queue, within, is_filtered):
    _due[:], _declines[:] = range(6), [2]

    def work(job):
        for number, key in enumerate(_due.copy() if is_filtered else range(6)):
            job.step(f"charge {number}", charge_row, "acme", key)

    job = run(queue, within(work), interrupt=False)
    expected = (True, [2, 3, 4, 5]) if is_filtered else (False, [])
    assert ("finished it for another row" in job.reason, _due) == expected


def send(token, message):
    if message in _declines:
        raise OSError(_declines.pop())


@pytest.mark.parametrize("message", [str, lambda number: {"n": number}], ids=["key", "dict"])
def test_an_argument_that_changes_for_every_step(queue, message):
    tokens, _declines[:] = ["new", "new", "old"], [message(2)] * 2

    def task(self):
        token = tokens.pop()
        for number in range(3):
            self.step(f"send {number}", send, token, message(number))

    assert (run(queue, task, interrupt=False).status, tokens) == ("completed", [])


@pytest.mark.parametrize("error", [OSError, SystemExit])
def test_a_claim_outside_a_step(store, queue, error):
    pending, fail = ["order"], fails(error=error)

    def task(self):
        if pending:
            self.step("pay", pending.pop)
            fail()
            self.step("ship", int)

    assert "step 'pay'" in run_through_crashes(store, queue, task).reason


def test_later_errors_and_snoozes_do_not_hide_it(store, queue, within):
    pending, ends = ["order"], [Snooze(0), OSError, OSError]

    def end():
        if ends:
            raise ends.pop()

    def work(job):
        job.step("first", int)
        if pending:
            job.step("pay", pending.pop)
            job.step("mail", end)
        job.step("log", int)
        end()
        job.step("report", int)

    assert SKIPPED in run_through_crashes(store, queue, within(work)).reason


@pytest.mark.parametrize("error", [OSError, SystemExit])
def test_a_condition_around_work_that_has_finished(store, queue, error):
    pending, fail = ["order"], fails(error=error)

    def task(self):
        if pending:
            self.step("pay", pending.pop)
        self.step("ship", int)
        fail()

    assert run_through_crashes(store, queue, task).status == "completed"


@pytest.mark.parametrize("is_step", [True, False])
def test_a_step_that_only_reports_an_error(queue, within, is_step):
    done, decline = [], fails()

    def pay():
        decline()
        done.append("pay")

    def work(job):
        try:
            job.step("pay", pay) if is_step else pay()
        except OSError:
            job.step("warn", done.append, "warn")
            raise

    assert (run(queue, within(work), interrupt=False).reason, done) == ("", ["warn", "pay"])


@pytest.mark.parametrize("wait", [lambda job: Snooze(0), lambda job: job.retry(countdown=0)])
def test_a_job_that_polls(queue, within, wait):
    answers, done = [True, False, False], []

    def work(job):
        if not answers.pop():
            job.step("remind", done.append, "remind")
            raise wait(job)
        job.step("ship", done.append, "ship")

    assert (run(queue, within(work), interrupt=False).reason, done) == ("", ["remind", "ship"])


@pytest.mark.parametrize(("removed", "failures"), [("a", 0), ("b", 1), ("ab", 1)])
def test_a_deployment_that_removes_a_step(queue, within, removed, failures):
    names, done, stop = list("abc"), [], fails(error=Discard("Deploying"))

    def work(job):
        for name in names.copy():
            if name == "c":
                stop()
            job.step(name, done.append, name)

    job_id = enqueue(queue, within(work))
    run_jobs(queue)
    names[:] = [name for name in names if name not in removed]
    for _ in range(failures):
        queue.requeue(job_id)
        run_jobs(queue)
        assert "A requeue completes it" in queue.find(job_id).reason
    queue.requeue(job_id)
    assert (run_jobs(queue).succeeded, done) == (1, list("abc"))
