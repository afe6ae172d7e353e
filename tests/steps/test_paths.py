"""A yield doesn't change the path that a job has taken."""

import asyncio
import enum
import json
import subprocess
from contextlib import suppress
from types import SimpleNamespace

import httpx
import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import ValidationError
from django.db import transaction

from tests.contract.stores import every_store
from tests.steps.helpers import fails, run, run_through_crashes
from tests.steps.programs import Declined
from vtrr_django import Snooze, StoreUnavailable
from vtrr_django.queues.leasing.step_rows import StepRows
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


def then_long_loop(queue, start):
    """Run a function, and then a loop. Return whether the job has yielded in that loop."""
    runs, items = [], {}

    def task(self):
        runs.append(None)
        start(self)
        for number in self.iterate("long", range(3)):
            items[number] = len(runs)

    job = run(queue, task)
    assert (job.status, job.delivery_count, list(items)) == ("completed", 0, [0, 1, 2]), job.reason
    return items[0] != items[2]


@every_store
def test_a_caught_error_is_raised_again_without_calling_the_function(store, queue):
    paid, decline = [], fails(error=Declined(code=51))

    def pay(job):
        try:
            job.step("c" * 255, lambda: decline() or paid.append("card"))
        except Declined as error:
            job.step("invoice", paid.append, error.code)

    assert (then_long_loop(queue, pay), paid) == (True, [51])


class Reason(enum.Enum):
    FUNDS = 1


def local_error():
    class Local(Exception):
        pass

    return Local(Reason.FUNDS, "\0")


def http_error():
    request = httpx.Request("GET", "https://example.com", headers={"Authorization": "secret"})
    return httpx.HTTPStatusError("No.", request=request, response=httpx.Response(402, text="Funds"))


@pytest.mark.extended
@pytest.mark.parametrize(
    ("make", "read"),
    [
        (lambda: FileNotFoundError(2, "No", "a.csv"), lambda error: (error.errno, error.filename)),
        (lambda: KeyError((1, "a")), repr),
        (lambda: json.JSONDecodeError("No", "{", 1), vars),
        (lambda: UnicodeDecodeError("utf-8", b"\xff", 0, 1, "No"), lambda error: error.object),
        (lambda: subprocess.CalledProcessError(3, ["ocr"], b"out"), vars),
        (lambda: ValidationError({"name": "Too long."}), lambda error: error.message_dict),
        (lambda: ExceptionGroup("Two", [OSError(), Declined(code=1)]), repr),
        (Group.DoesNotExist, repr),
        (local_error, lambda error: error.args),
    ],
)
def test_the_exception_of_a_later_run_is_equal(queue, make, read):
    seen, fail = [], fails(error=(first := make()))

    def start(job):
        try:
            job.step("call", fail)
        except type(first) as error:
            seen.append((str(error), read(error)))

    assert then_long_loop(queue, start)
    assert seen == [(str(first), read(first))] * 4


def text_of(error):
    return error.response.text


def caused_error():
    error = OSError("No.")
    error.__cause__ = KeyError("Funds")
    return error


@pytest.mark.parametrize(
    ("make", "read"), [(http_error, text_of), (caused_error, lambda one: one.__cause__.args[0])]
)
def test_a_job_that_has_caught_an_unsaved_object_keeps_its_slot(queue, caplog, make, read):
    seen, fail = [], fails(error=make())

    def start(job):
        try:
            job.step("call", fail)
        except (OSError, httpx.HTTPError) as error:
            seen.append(read(error))

    assert (then_long_loop(queue, start), seen) == (False, ["Funds"])
    assert caplog.text.count("of 'call' cannot be saved") == 1


@pytest.mark.parametrize(
    ("make", "read", "yields"),
    [(http_error, text_of, False), (lambda: OSError("Funds"), str, True)],
)
def test_a_gathered_exception_keeps_the_slot_unless_it_is_saved_whole(queue, make, read, yields):
    seen, fail = [], fails(error=make())

    async def task(self):
        [error] = await asyncio.gather(self.astep("call", fail), return_exceptions=True)
        seen.append(read(error))
        async for _ in self.aiterate("long", range(3)):
            pass

    job = run(queue, task)
    assert (job.status, set(seen)) == ("completed", {"Funds"}), job.reason
    assert (len(seen) > 1) == yields


@pytest.mark.parametrize("decides_in_a_step", [False, True])
def test_an_item_must_get_back_to_the_place_of_its_yield(queue, busy, decides_in_a_step):
    pending, mailed = [1], []

    def task(self):
        for _ in self.iterate("rows", "a"):
            if self.step("check", bool, pending) if decides_in_a_step else pending:
                self.step("mark", pending.pop)
                self.step("mail", mailed.append, 1)

    reason = run(queue, task, interrupt=False).reason
    assert ("step 'mail': The job yielded here" in reason, mailed) == (
        (False, [1]) if decides_in_a_step else (True, [])
    )


def test_a_job_that_has_missed_that_place_fails_once(queue, busy):
    names, done, fail = ["old"], [], fails()

    def task(self):
        if done:
            fail()  # The place is still expected after a retry.
        self.step("first", done.append, "first")
        name, names[0] = names[0], "new"
        self.step(name, done.append, name)

    job = run(queue, task, interrupt=False)
    assert "A requeue completes it" in job.reason
    queue.requeue(job.id)
    assert (run_jobs(queue).succeeded, done) == (1, ["first", "new"])


def test_another_yield_does_not_hide_a_place_that_was_missed(queue, busy):
    pending = ["a"]

    def task(self):
        if pending:
            self.step("pay", pending.pop)
            self.step("mail", int)
        self.step("log", int)
        self.step("report", int)

    assert "step 'mail': The job yielded here" in run(queue, task, interrupt=False).reason


@pytest.mark.parametrize("has_inner_loop", [False, True])
def test_a_yield_that_an_outage_prevents_does_not_fail_the_job(
    queue, busy, monkeypatch, has_inner_loop
):
    seen, outages, save = [], [], StepRows.save

    def save_unless_down(*args):
        if outages:
            raise outages.pop()
        return save(*args)

    def task(self):
        self.step("first", int)
        for _ in self.iterate("outer", "a" if has_inner_loop else ""):
            work(self)
        if not has_inner_loop:
            work(self)

    def work(job):
        for number in job.iterate("numbers", range(2)):
            seen.append(number)
            if not number:
                outages.append(StoreUnavailable("It is down."))

    monkeypatch.setattr(StepRows, "save", save_unless_down)
    assert (run(queue, task, interrupt=False).reason, seen, outages) == ("", [0, 1], [])


def test_an_unsaved_part_of_an_exception_is_never_made_up(store, queue):
    fail, crash = fails(error=OSError(SimpleNamespace(text="x"))), fails(error=SystemExit)

    def task(self):
        try:
            self.step("call", fail)
        except OSError as error:
            self.step("log", str, error.args[0].text)
            crash()

    job = run(queue, task)
    store.advance(queue.name, 3600)
    run_jobs(queue)
    assert "whose SimpleNamespace could not be saved" in queue.find(job.id).reason


def reraise(job, error):
    raise error


def raise_from(job, error):
    raise Snooze from error


def raise_group(job, error):
    raise ExceptionGroup("All", [error])


def raise_another(job, error):
    raise OSError


def snooze(job, error):
    raise Snooze


def crash(job, error):
    raise SystemExit


@pytest.mark.extended
@pytest.mark.parametrize("later", ["step", "item", None])
@pytest.mark.parametrize(
    ("end", "is_raised_again"),
    [
        *((one, True) for one in (reraise, raise_from, raise_group)),
        (lambda job, error: job.retry(exc=error, countdown=0), True),
        *((one, False) for one in (raise_another, snooze, crash)),
    ],
)
def test_a_caught_error_is_final_after_later_work_unless_it_is_raised_again(
    store, queue, busy, later, end, is_raised_again
):
    paid, decline, ends = [], fails(error=Declined(code=1)), [end]

    def task(self):
        for _ in self.iterate("orders", "a"):
            try:
                self.step("card", lambda: decline() or paid.append("card"))
            except Declined as error:
                if later == "step":
                    self.step("invoice", int)
                for _ in self.iterate("letters", "x" if later == "item" else ""):
                    pass
                if ends:
                    ends.pop()(self, error)

    job = run_through_crashes(store, queue, task)
    is_final = end is crash or (later and not is_raised_again)
    assert (job.status, paid) == ("completed", [] if is_final else ["card"]), job.reason


def test_an_item_that_ends_with_break_makes_an_error_final(queue):
    paid, decline = [], fails(error=Declined(code=1))
    fail = fails()

    def task(self):
        try:
            self.step("card", lambda: decline() or paid.append("card"))
        except Declined:
            for account in self.iterate("accounts", "ab"):
                paid.append(account)
                break
        self.step("ship", fail)

    assert (run(queue, task, interrupt=False).reason, paid) == ("", ["a"])


def test_an_error_stays_final_if_a_run_fails_before_it_gets_there(queue, busy):
    paid, decline, fail = [], fails(error=Declined(code=1)), fails()

    def task(self):
        if paid:
            fail()
        try:
            self.step("card", lambda: decline() or paid.append("card"))
        except Declined:
            self.step("invoice", paid.append, "invoice")
        self.step("ship", int)

    job = run(queue, task, interrupt=False)
    assert (job.status, job.delivery_count, paid) == ("completed", 1, ["invoice"])


def test_a_final_error_that_cannot_be_saved_fails_the_retry(queue):
    class Unprintable(Exception):
        def __str__(self):
            return str(id(self))

    paid, decline, fail = [], fails(error=Unprintable), fails()

    def task(self):
        with suppress(Unprintable):
            self.step("card", lambda: decline() or paid.append("card"))
        self.step("invoice", int)
        fail()

    job = run(queue, task)
    assert ("Requeue the job to try the step again" in job.reason, paid) == (True, [])
    queue.requeue(job.id)
    assert (run_jobs(queue).succeeded, paid) == (1, ["card"])


@pytest.mark.parametrize(("gateways", "waits"), [("abc", 10), ("ccc", 2)])
def test_earlier_attempts_of_a_step_are_only_replayed_if_they_differ(queue, gateways, waits):
    used, slept, fail = set(), [], fails(2)

    def start(job):
        for gateway in gateways:
            try:
                used.add((gateway, job.step("pay", lambda name: fail() or name, gateway)))
                break
            except OSError:
                slept.append(1)

    assert (then_long_loop(queue, start), used, len(slept)) == (True, {("c", "c")}, waits)


@pytest.mark.parametrize("rolls_back_a_step", [False, True])
def test_an_error_counts_although_it_has_rolled_back_a_transaction(queue, rolls_back_a_step):
    done, decline = [], fails()

    def start(job):
        with suppress(OSError), transaction.atomic():
            if rolls_back_a_step:
                job.step("order", done.append, "order")
            job.step("card", lambda: decline() or done.append("card"))

    assert then_long_loop(queue, start) != rolls_back_a_step
    assert done == ["order"] * rolls_back_a_step


def test_a_step_that_has_timed_out_is_not_called_again(queue):
    calls = []

    async def card(limit):
        calls.append("card")
        limit.reschedule(0)
        await asyncio.Event().wait()

    async def task(self):
        try:
            async with asyncio.timeout(None) as timeout:
                await self.astep("card", card, timeout)
        except TimeoutError:
            await self.astep("invoice", calls.append, "invoice")

    assert (run(queue, task).reason, calls) == ("", ["card", "invoice"])


@pytest.mark.extended
@pytest.mark.parametrize("shape", ["loop", "step", "empty", "async"])
def test_a_batch_around_steps_is_stored_once(queue, shape):
    ids, calls = set(), []
    member = queue.task(name="member")(lambda self, name: None)
    done = queue.task(name="done")(lambda self, batch: calls.append((batch["id"], batch["total"])))
    names = "" if shape == "empty" else "ab"

    def start(job):
        with queue.batch(then=done) as batch:
            ids.add(batch.id)
            items = job.step("x", list, names) if shape == "step" else job.iterate("x", names)
            for name in items:
                member.enqueue(name)
        ids.add(batch.id)

    async def task(self):
        async with queue.batch(then=done) as batch:
            ids.add(batch.id)
            async for name in self.aiterate("x", names):
                await member.aenqueue(name)
        await self.astep("next", int)

    assert not run(queue, task).reason if shape == "async" else then_long_loop(queue, start)
    assert calls == [(*ids, len(names))]


def test_a_block_that_enqueues_other_jobs_in_a_later_run_loses_none(queue):
    pending, seen = ["b", "a"], []
    member = queue.task(name="member")(lambda self, name: seen.append(name))

    def start(job):
        with queue.batch():
            job.step("log", int)
            if pending:
                member.enqueue(pending.pop())

    assert (then_long_loop(queue, start), seen, len(queue.batches())) == (True, ["a", "b"], 2)
