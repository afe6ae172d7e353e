"""A function's pages: only an empty cursor ends them, and a page keeps what its steps have seen."""

import itertools
from types import SimpleNamespace

import pytest

from tests.steps.helpers import fails, run, run_through_crashes
from vtrr_django import Snooze

pytestmark = pytest.mark.stores("sqlite")

TWICE, STUCK = "the same page and cursor twice", "the cursor that it was given"


@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize(
    ("answer", "pages", "problem"),
    [
        (lambda at, call: ([call], "scroll" if call < 7 else None), 8, ""),
        (lambda at, call: ([], at + 1 if at < 3 else ""), 4, ""),
        (lambda at, call: ("same", 0 if call == 0 else None), 2, ""),
        (lambda at, call: ([at], min(at + 1, 2)), 3, TWICE),
        (lambda at, call: ({"rows": [1]}, 1), 1, TWICE),
        (lambda at, call: ({"running": ["a"]}, "poll") if call < 3 else ("done", None), 1, TWICE),
        (lambda at, call: ({"request": call}, min(at + 1, 2)), 5, STUCK),
        (lambda at, call: ([at], at % 2 + 1), 4, "go in a circle"),
    ],
)
def test_only_an_empty_cursor_ends_the_loop(queue, monkeypatch, answer, pages, problem, interrupt):
    monkeypatch.setattr("vtrr_django.steps.readers.pages.MAX_STALLS", 3)
    seen, calls = [], itertools.count()

    def task(self):
        for page in self.iterate("pages", lambda cursor: answer(cursor or 0, next(calls))):
            seen.append(page)

    reason = run(queue, task, interrupt=interrupt).reason
    assert (problem in reason, bool(reason), len(seen)) == (True, bool(problem), pages)


def test_a_function_can_poll_by_snoozing(queue):
    seen, wait = [], fails(3, Snooze(0))

    def task(self):
        for page in self.iterate("pages", lambda at: (wait(), None) if at else ("started", "id")):
            seen.append(page)

    assert (run(queue, task).reason, seen) == ("", ["started", None])


def whole_pages(job, records, _pay, book):
    job.step("pay", _pay, records)
    job.step("book", book, records)


def each_record(job, records, _pay, book):
    for record in job.iterate("records", records):
        whole_pages(job, [record], _pay, book)


def two_loops(job, records, _pay, book):
    for record in job.iterate("pay", records):
        _pay([record])
    for record in job.iterate("book", records):
        book([record])


@pytest.mark.parametrize("end", [None, OSError, Snooze, SystemExit])
@pytest.mark.parametrize("process", [whole_pages, each_record, two_loops])
@pytest.mark.parametrize("kind", ["plain", "long", "object"])
def test_later_steps_get_the_values_that_earlier_ones_saw_or_the_job_fails(
    store, queue, busy, kind, process, end
):
    calls, paid, booked, stop = itertools.count(), [], [], fails(int(bool(end)), end)
    other = {"plain": None, "long": "x" * 100_000, "object": object()}[kind]

    def fetch(cursor):
        records = [{"id": one, "payment_token": f"token {next(calls)}"} for one in cursor or "ab"]
        return {"records": records, "other": other}, None if cursor else "cd"

    def book(records):
        stop()
        booked.extend(records)

    def task(self):
        for page in self.iterate("pages", fetch):
            process(self, page["records"], paid.extend, book)

    job = run_through_crashes(store, queue, task)
    if end and kind != "plain":
        assert ("loop 'pages' cannot be saved" in job.reason, booked) == (True, [])
    else:
        assert (job.status, len(paid), booked) == ("completed", 4, paid)


@pytest.mark.parametrize("has_changed", [False, True])
def test_a_page_that_cannot_be_saved_must_come_again_as_it_was(queue, busy, has_changed):
    calls, booked, fail = itertools.count(), [], fails()

    def fetch(cursor):
        return [SimpleNamespace(id=1, token=next(calls) * has_changed)], None

    def task(self):
        for page in self.iterate("pages", fetch):
            for record in self.iterate("records", page):
                self.step("pay", int)
                self.step("book", lambda token: fail() or booked.append(token), record.token)

    reason = run(queue, task, interrupt=False).reason
    assert ("cannot be saved" in reason, booked) == (has_changed, [] if has_changed else [0])


@pytest.mark.parametrize(
    ("has_step", "end", "calls"),
    [(False, None, "00"), (False, OSError, "01"), (False, Snooze(0), "01"), (True, OSError, "00")],
)
def test_a_retry_only_fetches_a_page_again_if_no_step_has_finished_in_it(
    queue, busy, has_step, end, calls
):
    numbers, seen, stop = itertools.count(), [], fails(int(bool(end)), end)

    def fetch(cursor):
        number = str(next(numbers))
        return [{"id": one, "call": number} for one in "ab"], None

    def task(self):
        for page in self.iterate("pages", fetch):
            for record in self.iterate("records", page):
                if record["id"] == "b":
                    stop()
                elif has_step:
                    self.step("log", int)
                seen.append(record["call"])

    assert (run(queue, task, interrupt=False).reason, "".join(seen)) == ("", calls)


@pytest.mark.parametrize("chunk", [None, 2])
def test_a_source_that_returns_each_record_once_loses_none(queue, chunk):
    left, sent, fail = list("abcd"), [], fails(2)

    async def fetch(cursor):
        return left.pop(0), "scroll" if left else None

    async def task(self):
        async for page in self.aiterate("pages", fetch, chunk=chunk):
            await self.astep("log", int)
            if "c" in page:
                fail()
            await self.astep("send", sent.extend, page)

    assert (run(queue, task).reason, sent) == ("", list("abcd"))


def test_the_records_that_follow_an_empty_page_are_not_skipped(queue):
    replies, seen = [(["a"], None), ([], "export")], []

    def task(self):
        for page in self.iterate("pages", lambda cursor: replies.pop()):
            for row in self.iterate("rows", page):
                seen.append(row)

    assert (run(queue, task).reason, seen) == ("", ["a"])
