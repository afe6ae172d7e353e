"""Ordinary programs are right after a yield, a retry or a crash, or fail with their rewrite."""

import itertools
from contextlib import suppress

import pytest
from django.contrib.auth.models import User

from tests.steps.helpers import fails, run_through_crashes
from tests.steps.programs import Declined

pytestmark = [pytest.mark.stores("sqlite", slow=["redis"]), pytest.mark.all_versions]

PRICES = [10, 20, 10]


class World:
    """What a program changes. ``stop()`` ends its run once, unless the test only yields.

    It outlasts a run, so the programs name it with an underscore.
    """

    def __init__(self, folder, end):
        self.path, self.done, self.stop = folder / "file", [], fails(int(bool(end)), end)
        self.calls, self.users = itertools.count(), User.objects.all()
        self.users.create(username="a", last_name="100")

    def stop_at(self, item, last):
        if item == last:
            self.stop()

    def value(self, field):
        return self.users.values_list(field, flat=True).get()


def local_total(job, _world):
    total = 0
    for price in job.iterate("prices", PRICES):
        _world.stop_at(price, 20)
        total += price
    return total


def total_in_a_state(job, _world):
    totals = job.state("totals", {"sum": 0})
    for price in job.iterate("prices", PRICES):
        _world.stop_at(price, 20)
        totals["sum"] += price
    return totals["sum"]


def list_that_a_step_fills(job, _world):
    prices = []
    job.step("read", prices.extend, PRICES)
    job.step("wait", _world.stop)
    return sum(prices)


def file_opened_above(job, _world):
    with _world.path.open("w") as file:
        for letter in job.iterate("letters", "abc"):
            _world.stop_at(letter, "b")
            file.write(letter)
    return _world.path.read_text()


def file_opened_in_each_item(job, _world):
    job.step("empty", _world.path.write_text, "")
    for letter in job.iterate("letters", "abc"):
        _world.stop_at(letter, "b")
        with _world.path.open("a") as file:
            file.write(letter)
    return _world.path.read_text()


def numbered_outside(job, _world):
    for number, _ in enumerate(job.iterate("invoices", "abcd"), 1):
        _world.done.append(number)


def numbered_inside(job, _world):
    for number, _ in job.iterate("invoices", enumerate("abcd", 1)):
        _world.stop_at(number, 3)
        _world.done.append(number)
    return _world.done


def loop_with_else(job, _world):
    for letter in job.iterate("letters", "ab"):
        if letter == "a":
            break
    else:
        _world.done.append("none found")
    job.step("wait", _world.stop)


def find_seat(job, _world):
    for seat in job.iterate("seats", "ab"):
        _world.done.append(seat)
        return seat
    return None


def item_that_returns(job, _world):
    find_seat(job, _world)
    job.step("pay", _world.stop)
    return _world.done


def evaluated_queryset(job, _world):
    if users := User.objects.all():
        job.step("pay", User.objects.update, last_name="0")
        for user in job.iterate("users", users):
            user.save()


def queryset_read_again(job, _world):
    if users := User.objects.all():
        job.step("pay", User.objects.update, last_name="0")
        for user in job.iterate("users", users.all()):
            _world.stop()
            user.save()
    return _world.value("last_name")


def amount_read_in_a_step(job, _world):
    amount = job.step("amount", _world.value, "last_name")
    job.step("withdraw", User.objects.update, last_name="0")
    job.step("wait", _world.stop)
    return amount


def claim_in_a_step(job, _world):
    if job.step("claim", User.objects.filter(is_staff=False).update, is_staff=True):
        for letter in job.iterate("letters", "ab"):
            _world.stop_at(letter, "b")
            _world.done.append(letter)
    return _world.done


def declined_card(job, _world):
    def charge():
        if not next(_world.calls):
            raise Declined(code=51)
        _world.done.append("card")

    try:
        job.step("card", charge)
    except Declined:
        job.step("invoice", _world.done.append, "invoice")
    job.step("ship", _world.stop)
    return _world.done


def payment_token(job, _world):
    def fetch(cursor):
        return {"id": 1, "payment_token": f"token {next(_world.calls)}"}, None

    for page in job.iterate("pages", fetch):
        job.step("authorize", _world.done.append, page["payment_token"])
        job.step("wait", _world.stop)
        job.step("capture", _world.done.append, page["payment_token"])
    return _world.done


def poll(job, _world):
    def fetch(cursor):
        return ({"pending": [{"id": 1}]}, "export") if next(_world.calls) < 3 else ("done", None)

    for page in job.iterate("pages", fetch):
        _world.done.append(page)


@pytest.fixture(params=[None, OSError, SystemExit], ids=["yield", "retry", "crash"])
def end(request):
    return request.param


@pytest.fixture
def run_program(store, queue, busy, tmp_path, end):
    def run(program):
        world = World(tmp_path, end)
        return run_through_crashes(store, queue, lambda self: program(self, world)), world

    return run


@pytest.mark.parametrize(
    ("program", "result"),
    [
        (total_in_a_state, 40),
        (file_opened_in_each_item, "abc"),
        (numbered_inside, [1, 2, 3, 4]),
        (queryset_read_again, "0"),
        (amount_read_in_a_step, "100"),
        (claim_in_a_step, ["a", "b"]),
        (declined_card, ["invoice"]),
        (payment_token, ["token 0", "token 0"]),
    ],
)
def test_a_program_that_follows_the_rules_is_right(run_program, caplog, program, result):
    job, _ = run_program(program)
    assert (job.status, job.result, "keeps its slot" in caplog.text) == ("completed", result, False)


@pytest.mark.parametrize(
    ("program", "result", "cure"),
    [
        (local_total, 40, "would lose. Keep its data in self.state()"),
        (list_that_a_step_fills, 40, "changes 'prices', which a later run would lose. Return"),
        (file_opened_above, "abc", "changes 'file'"),
        (item_that_returns, ["a"], "put the loop inside a step's function"),
    ],
)
def test_a_program_that_cannot_resume_is_right_until_it_has_to(
    run_program, caplog, end, program, result, cure
):
    job, _ = run_program(program)
    assert cure in caplog.text
    assert cure in job.reason if end else job.result == result


@pytest.mark.parametrize("end", [None])
@pytest.mark.parametrize(
    ("program", "cure"),
    [
        (numbered_outside, "self.iterate(name, enumerate(items))"),
        (loop_with_else, "test that after the loop"),
        (evaluated_queryset, "Add .all()"),
        (poll, "raise Snooze"),
    ],
)
def test_a_program_that_could_be_wrong_is_refused_in_its_first_run(run_program, program, cure):
    job, _ = run_program(program)
    assert (cure in job.reason, job.delivery_count) == (True, 0)


@pytest.mark.parametrize("end", [None, SystemExit])
def test_finally_does_not_delete_an_upload_at_a_yield(run_program):
    def program(job, _world):
        job.step("upload", _world.path.write_text, "abc")
        try:
            for index in job.iterate("letters", range(3)):
                _world.done.append(_world.path.read_text()[index])
        finally:
            with suppress(FileNotFoundError):
                _world.path.unlink()
        job.step("report", _world.stop)

    job, world = run_program(program)
    assert (job.status, world.done, world.path.exists()) == ("completed", list("abc"), False)


@pytest.mark.parametrize("end", [None])
def test_a_row_that_is_claimed_above_the_loop_fails_the_job_after_a_yield(run_program):
    def program(job, _world):
        if User.objects.filter(is_staff=False).update(is_staff=True):
            for letter in job.iterate("letters", "ab"):
                _world.done.append(letter)

    job, world = run_program(program)
    assert ("Claim a row or decide a condition in a step" in job.reason, world.done) == (
        True,
        ["a"],
    )


@pytest.mark.parametrize("end", [None])
def test_code_outside_steps_runs_again_and_reads_current_values(run_program):
    def program(job, _world):
        _world.done.append(_world.value("last_name"))
        job.step("withdraw", User.objects.update, last_name="0")
        job.step("report", int)

    assert run_program(program)[1].done == ["100", "0"]
