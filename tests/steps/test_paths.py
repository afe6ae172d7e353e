"""A yield doesn't change the path that a job has taken."""

import asyncio
import enum
import io
import json
import logging
import subprocess
from contextlib import nullcontext, suppress
from types import SimpleNamespace
from urllib.error import HTTPError

import httpx
import pytest
from django.contrib.auth.models import Group
from django.core.exceptions import ValidationError
from django.db import transaction

from tests.contract.stores import every_store
from tests.steps.helpers import enqueue, fails, run
from tests.steps.programs import Declined
from vtrr_django import Snooze
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

logger = logging.getLogger(__name__)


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


def url_error():
    return HTTPError("https://example.com", 402, "No.", {}, io.BytesIO(b"Funds"))


def caused_error():
    error = OSError("No.")
    error.__cause__ = KeyError("Funds")
    return error


@pytest.mark.parametrize(
    ("make", "part", "value", "yields"),
    [
        (http_error, "error.response.status_code", 402, True),
        (http_error, "f'{error}' + str(error)", "No.No.", True),
        (http_error, "logger.info('Skipped: %s', error)", None, True),
        (http_error, "error.response.text", "Funds", False),
        (http_error, "text_of(error)", "Funds", False),
        (http_error, "api.describe(error)", "Funds", False),
        (http_error, "error.response.status_code and api.describe(error)", "Funds", False),
        (http_error, "error.request.method", "GET", False),
        (url_error, "error.code", 402, True),
        (url_error, "error.read()", b"Funds", False),
        (caused_error, "error.args", ("No.",), True),
        (caused_error, "str(error.__cause__)", "'Funds'", False),
        (caused_error, "api.cause(error)", "'Funds'", False),
    ],
)
def test_a_job_that_may_need_an_unsaved_object_keeps_its_slot(
    queue, caplog, tmp_path, make, part, value, yields
):
    seen, error = set(), make()
    api = SimpleNamespace(describe=text_of, cause=lambda error: str(error.__cause__))
    names = {"seen": seen, "fail": fails(error=error), "text_of": text_of, "api": api}
    body = f"try: job.step('call', fail)\n except Exception as error: seen.add({part})"
    (path := tmp_path / "tasks.py").write_text(f"def start(job):\n {body}")
    exec(compile(path.read_text(), path, "exec"), names := names | {"logger": logger})  # noqa: S102
    with error if make is url_error else nullcontext():
        assert (then_long_loop(queue, names["start"]), seen) == (yields, {value})
    assert caplog.text.count("of 'call' cannot be saved") == (not yields)


def test_a_job_that_ignores_an_http_error_yields(queue):
    fail = fails(error=http_error())

    def start(job):
        with suppress(httpx.HTTPError):
            job.step("call", fail)

    assert then_long_loop(queue, start)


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
def test_a_run_that_bypasses_saved_steps_logs_a_warning(queue, caplog, decides_in_a_step):
    pending = [1]

    def task(self):
        for _ in self.iterate("rows", "a"):
            if self.step("check", bool, pending) if decides_in_a_step else pending:
                self.step("mark", pending.pop)

    assert not run(queue, task).reason
    assert ("did not reach" in caplog.text) != decides_in_a_step


def test_a_run_that_reaches_no_step_logs_that_warning(queue, caplog):
    pending = [1]

    def task(self):
        for _ in pending[:]:
            self.step("mark", pending.pop)
            self.step("mail", int)

    assert not run(queue, task).reason
    assert "did not reach any step or loop" in caplog.text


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


@pytest.mark.extended
@pytest.mark.parametrize(("end", "calls"), [(OSError, 2), (Snooze, 2), (SystemExit, 1)])
def test_a_retry_calls_a_failed_step_again_but_a_crash_does_not(store, queue, end, calls):
    seen, stop = [], fails(error=end)

    def task(self):
        for _ in self.iterate("orders", "a"):
            with suppress(ZeroDivisionError):
                self.step("card", lambda: seen.append(1) or 1 / 0)
            self.step("invoice", int)
            stop()

    job_id = enqueue(queue, task)
    for _ in range(3):
        run_jobs(queue, interrupt=True)
        store.advance(queue.name, 3600)
    assert (queue.find(job_id).status, len(seen)) == ("completed", calls)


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


def kept_in_a_variable(job, take):
    seats = job.iterate("seats", range(20))
    for seat in seats:
        if take(seat):
            break
    return seats


def break_before_return(job, take):
    if job:
        unsure = None  # The compiler checks this in only one of its two copies of the last line.
    for seat in job.iterate("seats", range(20)):
        if unsure := take(seat):
            break
    return job, unsure


def break_in_a_block(job, take):
    with nullcontext():
        for _, seat in enumerate(job.iterate("seats", range(20))):
            try:
                if take(seat):
                    raise OSError
            except OSError:
                break


def bare_return(job, take):
    with nullcontext():
        for seat in job.iterate("seats", range(20)):
            if take(seat):
                return


def caught_outside(job, take):
    try:
        for seat in job.iterate("seats", range(20)):
            with nullcontext():
                if take(seat):
                    raise OSError
    except OSError:
        job.step("log", int)


def return_a_value(job, take):
    for seat in job.iterate("seats", range(20)):
        if take(seat):
            return seat
    raise LookupError


def kept_in_a_wrapper(job, take):
    seats = (seat for seat in job.iterate("seats", range(20)))
    for seat in seats:
        if take(seat):
            break
    return seats


def two_consumers(job, take):
    take(next(seats := job.iterate("seats", range(2))))
    for seat in seats:
        take(seat)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("search", "yields"),
    [
        *(
            (one, True)
            for one in (kept_in_a_variable, break_in_a_block, bare_return, caught_outside)
        ),
        (break_before_return, True),
        *((one, False) for one in (return_a_value, kept_in_a_wrapper, two_consumers)),
    ],
)
def test_a_loop_that_was_left_runs_no_item_again(queue, search, yields):
    done, kept = [], []

    def take(seat):
        done.append(seat)
        return seat > 0 and done.count(seat) == 1

    def start(job):
        kept.append(search(job, take))
        job.step("pay", done.append, "paid")

    assert (then_long_loop(queue, start), done) == (yields, [0, 1, "paid"])


def test_a_job_yields_again_after_the_step_or_item_that_it_could_not_retrace(queue):
    def start(job):
        job.step("search", return_a_value, job, bool)
        for _ in job.iterate("trips", "ab"):
            job.step("pay", int, return_a_value(job, bool))

    assert then_long_loop(queue, start)


def test_an_async_loop_can_return_a_value(queue):
    async def search(job):
        async for seat in job.aiterate("seats", range(3)):
            if seat:
                return seat
        return None

    async def task(self):
        return await self.astep("pay", str, await search(self))

    assert run(queue, task).result == "1"


def test_a_retry_gets_the_value_that_a_loop_has_returned(queue):
    fail = fails()

    def task(self):
        return self.step("pay", lambda seat: fail() or seat, return_a_value(self, bool))

    assert run(queue, task).result == 1


@pytest.mark.extended
@pytest.mark.parametrize(
    ("search", "end", "result"),
    [
        ("reserves", SystemExit, None),
        ("removes", SystemExit, None),
        ("only reads", SystemExit, 1),
        ("reserves", Snooze, 2),
    ],
)
def test_a_crash_does_not_make_a_loop_return_another_item(store, queue, search, end, result):
    free, stop = [1, 2], fails(error=end)

    def find(job):
        for seat in job.iterate("seats", [0, *free, 3][:3] if search == "removes" else range(3)):
            if seat in free:
                if search != "only reads":
                    free.remove(seat)
                return seat
        return None

    def task(self):
        self.step("pay", int, seat := find(self))
        stop()
        return seat

    job_id = enqueue(queue, task)
    for _ in range(2):
        run_jobs(queue)
        store.advance(queue.name, 3600)
    job = queue.find(job_id)
    assert job.result == result if result else job.status == "failed" and free == [2]


def test_a_search_that_fails_after_a_crash_names_the_cause(store, queue):
    Group.objects.bulk_create(Group(name=name) for name in "ab")
    stop = fails(error=SystemExit)

    def take(job):
        for group in job.iterate("groups", Group.objects.all()):
            group.delete()
            return group.name
        return None

    job_id = enqueue(queue, lambda self: (self.step("pay", str, take(self)), stop()), max_retries=0)
    for _ in range(2):
        run_jobs(queue)
        store.advance(queue.name, 3600)
    assert "An earlier run returned from another item" in queue.find(job_id).reason
    assert Group.objects.count() == 1


@pytest.mark.parametrize("wrap", [lambda items: items, iter])
def test_an_exception_that_is_returned_and_dropped_is_not_a_break(queue, wrap):
    seen, fail, retry = [], fails(), fails()

    def send(job):
        items = wrap(job.iterate("items", range(5)))
        for number in items:
            if number == 2:
                fail()
            seen.append(number)

    def safely(job):
        try:
            send(job)
        except OSError as error:
            return error

    def task(self):
        safely(self)
        self.step("next", retry)

    assert (run(queue, task, interrupt=False).reason, seen) == ("", [0, 1, 2, 3, 4])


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
            for name in job.step("x", list, names) if shape == "step" else job.iterate("x", names):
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
