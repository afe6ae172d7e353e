"""Jobs that 0.6.0 has interrupted."""

import json

import pytest
from django.contrib.auth.models import Group

from tests.steps.helpers import enqueue, fails, load
from vtrr_django import Discard
from vtrr_django.models import JobStep
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


def resume(queue, task, change=None):
    """Run a job until it fails, give its steps the format of 0.6.0, and run it again."""

    def convert(record):
        record.pop("lost")
        for inner in record["inner"].values():
            convert(inner)
        return record

    job_id = enqueue(queue, task)
    run_jobs(queue)
    for row in JobStep.objects.all():
        record = convert(json.loads(row.state))
        if change and record["done"] is not None:
            change(record)
        JobStep.objects.filter(name=row.name).update(state=json.dumps(record))
    queue.requeue(job_id)
    run_jobs(queue)
    return queue.find(job_id)


@pytest.mark.parametrize("stops_at", [2, "end"])
@pytest.mark.parametrize(
    ("start", "item", "result"),
    [
        ("0", "x += n", None),
        ("[]", "x.append(n)", None),
        ("{}", "x[n] = 1", None),
        ("job.state('x', [])", "x.append(n)", [1, 2, 3]),
        ("5", "y = x + n", 5),
    ],
)
def test_a_loop_fails_if_it_may_have_lost_a_variable(
    queue, tmp_path, start, item, result, stops_at
):
    source = (
        f"def task(job):\n x = {start}\n for n in job.iterate('items', [1, 2, 3]):\n"
        f"  n == {stops_at!r} and stop()\n  {item}\n job.step('last', stop)\n return x\n"
    )
    job = resume(queue, load(tmp_path, source, stop=fails(error=Discard)))
    assert job.result == result if result else "changes 'x'" in job.reason


def test_a_total_that_has_become_a_state_since_must_be_restarted(queue):
    stop = fails(error=Discard)

    def task(self):
        totals = self.state("totals", {"sum": 0})
        for number in self.iterate("items", [1, 2, 3]):
            if number == 2:
                stop()
            totals["sum"] += number
        return totals

    job = resume(queue, task, lambda record: record.update(states={}))
    assert "An earlier release has finished some items without saving it" in job.reason
    queue.requeue(job.id, restart=True)
    run_jobs(queue)
    assert queue.find(job.id).result == {"sum": 6}


def test_a_change_that_its_source_does_not_show_fails_the_job_after_that_item(queue):
    seen, stop = [], fails(error=Discard)

    def task(self):
        errors = []
        for number in self.iterate("items", range(4)):
            if number == 1:
                stop()
            list.append(errors, number)
            seen.append(number)
        return errors

    job = resume(queue, task)
    assert ("changes 'errors'" in job.reason, seen) == (True, [0, 1])
    assert json.loads(JobStep.objects.get(name="items").state)["done"] == 2


def test_a_loop_that_has_returned_must_be_restarted(queue):
    stop = fails(error=Discard)

    def task(self):
        for number in self.iterate("items", range(2)):
            if number:
                stop()

    job = resume(queue, task, lambda record: record["details"].update(returned=True))
    assert "was left without break" in job.reason


def test_a_page_that_was_not_saved_with_its_empty_loop_is_read_in_full(queue):
    replies, seen, stop = [["a"], []], [], fails(error=Discard)

    def task(self):
        for page in self.iterate("pages", lambda cursor: (replies.pop(), None)):
            for row in self.iterate("rows", page):
                seen.append(row)
            stop()

    job = resume(queue, task, lambda record: record["details"].update(begun=None))
    assert (job.reason, seen) == ("", ["a"])


@pytest.mark.parametrize("has_changed", [False, True])
def test_rows_that_depend_on_each_other_resume_by_the_key_that_was_saved(queue, has_changed):
    Group.objects.bulk_create(Group(pk=pk, name=pk) for pk in (1, 2, 3))
    rows = Group.objects.union(Group.objects.all()).order_by("id")
    seen, stop = [], fails(error=Discard)

    def task(self):
        for group in self.iterate("rows", rows):
            if group.pk == 2:
                stop()
            seen.append(group.pk)

    def as_in_0_2_0(record):
        record.update(value="2" if has_changed else "1", end="3")
        del record["details"]

    job = resume(queue, task, as_in_0_2_0)
    assert ("rows have changed" in job.reason, seen) == (
        has_changed,
        [1] if has_changed else [1, 2, 3],
    )
