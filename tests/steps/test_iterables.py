"""Loops over anything but a queryset: what they accept, and which changes they notice."""

import csv
import enum
import gc
import io
import itertools
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import User

from tests.steps.helpers import collect, fails, run

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

Color = enum.Enum("Color", "RED BLUE")
TEXT = 'name,note\na,"two\nlines"\nb,\n'


class Blob:
    def __init__(self, key):
        self.key = key


@pytest.mark.parametrize("is_async", [False, True])
def test_any_iterable_resumes(queue, is_async):
    for items in [
        lambda: {"b": 1, "a": 2},
        {"b": 1, "a": 2}.items,
        lambda: (number * 2 for number in range(3)),
        lambda: enumerate("ab"),
        lambda: io.StringIO(TEXT),
        lambda: csv.reader(io.StringIO(TEXT)),
        lambda: csv.DictReader(io.StringIO(TEXT)),
        lambda: Color,
    ]:
        assert collect(queue, items, is_async=is_async) == list(items())
    orders = itertools.cycle([[0, 8, 16, "a"], [16, 8, 0, "a"]])  # The numbers share a bucket.
    assert collect(queue, lambda: set(next(orders)), is_async=is_async) == ["a", 0, 16, 8]


def test_an_async_generator_resumes(queue):
    async def numbers():
        for number in range(5):
            yield number

    assert collect(queue, numbers, is_async=True, chunk=2) == [[0, 1], [2, 3], [4]]


def test_a_generator_is_closed_after_break(queue):
    events = []

    def numbers():
        try:
            yield 1
        finally:
            events.append("closed")

    def task(self):
        for _ in self.iterate("numbers", numbers()):
            break
        events.append("after")

    assert (run(queue, task).reason, events) == ("", ["closed", "after"])


@pytest.mark.parametrize("end", ["yield", "async", "error"])
def test_a_generator_is_closed_without_the_garbage_collector(queue, end, request):
    """That could close the cursor of iterator() during a query, which deadlocks psycopg."""
    events, fail = [], fails(int(end == "error"))

    def numbers():
        events.append("opened")
        try:
            yield from range(2)
        finally:
            events.append("closed")

    def task(self):
        rows = enumerate(numbers())
        for _ in self.iterate("numbers", rows):
            fail()

    async def async_task(self):
        rows = enumerate(numbers())
        async for _ in self.aiterate("numbers", rows):
            pass

    request.addfinalizer(gc.enable)
    gc.disable()
    assert not run(queue, async_task if end == "async" else task, interrupt=end != "error").reason
    assert events == ["opened", "closed"] * 2


def test_a_later_loop_reads_on_in_the_same_file(queue, tmp_path):
    (path := tmp_path / "lines").write_text("a\nb\n-\nc\nd\n")
    seen = []

    def task(self):
        with path.open() as file:
            for line in self.iterate("title", itertools.islice(file, 1)):
                seen.append(line.upper())
            for line in self.iterate("header", file):
                if line == "-\n":
                    break
            for line in self.iterate("body", file):
                seen.append(line)

    assert (run(queue, task).reason, seen) == ("", ["A\n", "c\n", "d\n"])


@pytest.mark.extended
@pytest.mark.parametrize("fields", [None, ("id", "is_active"), ("username",)])
@pytest.mark.parametrize("is_pending", [False, True])
def test_a_list_of_rows_may_change_their_fields_but_not_the_rows(queue, fields, is_pending):
    User.objects.bulk_create(User(username=name) for name in "abc")
    rows, seen = User.objects.order_by("pk"), []
    rows = rows.filter(is_active=True) if is_pending else rows

    def task(self):
        for _ in self.iterate("rows", list(rows.values(*fields) if fields else rows.all())):
            seen.append(name := "abcd"[len(seen)])
            User.objects.filter(username=name).update(is_active=False)
            User.objects.get_or_create(username="d")

    reason = run(queue, task).reason
    assert ("no longer begin with the 1 item" in reason) == is_pending
    assert seen == list("a" if is_pending else "abcd")


@pytest.mark.parametrize(
    ("first", "later", "problem"),
    [
        ("abc", "bac", "no longer begin"),  # As list(a_set) in a new process.
        (range(3), range(1, 4), "no longer begin"),
        (iter("ab"), iter(""), "no longer begin"),
        ([SimpleNamespace(id=1)] * 2, [SimpleNamespace(id=2)] * 2, "no longer begin"),
        (map(Blob, "abc"), map(Blob, "bc"), "no longer begin"),
        (enumerate(map(Blob, "abc")), enumerate(map(Blob, "bc")), "no longer begin"),
        ("abc", User.objects, "another kind of items"),
        ("abc", lambda cursor: (1, None), "another kind of items"),
    ],
)
def test_other_items_fail_the_job_before_the_next_one(queue, first, later, problem):
    seen = []

    def task(self):
        for item in self.iterate("items", later if seen else first):
            seen.append(item)

    assert problem in run(queue, task).reason
    assert len(seen) == 1


def test_new_objects_and_new_temporary_folders_are_the_same_items(queue):
    def files():
        with tempfile.TemporaryDirectory() as folder:
            return [(Path(folder, name), object(), User()) for name in "ab"]

    assert [path.name for path, *_ in collect(queue, files)] == ["a", "b"]


@pytest.mark.parametrize("has_step", [False, True])
def test_a_failed_item_can_be_corrected_unless_it_has_saved_steps(queue, has_step):
    def task(self):
        for text in self.iterate("items", "12" if self.request.retries else "1x"):
            self.step("parse", int, self.step("read", str, text) if has_step else text)

    job = run(queue, task)
    assert "not the one whose steps were saved" in job.reason if has_step else not job.reason


def test_a_list_that_the_loop_extends_for_each_run_ends(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.steps.readers.elements._MIN_GROWTH", 1)
    rows = [0, 0]

    def task(self):
        for row in self.iterate("copies", rows[:]):
            rows.append(row)

    assert "keeps growing" in run(queue, task).reason


def test_a_pool_works_on_chunks(queue):
    sent = []

    def task(self):
        with ThreadPoolExecutor(4) as pool:
            for numbers in self.iterate("numbers", range(40), chunk=7):
                list(pool.map(sent.append, numbers))

    assert (run(queue, task).progress.done, sorted(sent)) == (40, list(range(40)))


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["list", "function", "cursor", "keys"])
@pytest.mark.parametrize(
    ("size", "has_step", "chunks"),
    [(2, False, "abc de fg h"), (4, False, "abc defg h"), (1, True, "abc def g h")],
)
def test_a_deployment_can_change_the_chunk(queue, kind, size, has_step, chunks):
    names, seen, fail = "abcdefgh", [], fails()
    User.objects.bulk_create(User(username=name) for name in names)
    rows = User.objects.filter(is_active=True).values_list("username", flat=True)
    kinds = {"list": names, "cursor": rows, "keys": rows.order_by("username")}
    items = kinds.get(kind, lambda rest: ((rest or names)[0], (rest or names)[1:]))

    def task(self):
        for chunk in self.iterate("names", items, chunk=size if self.request.retries else 3):
            text = self.step("join", "".join, chunk) if has_step else "".join(chunk)
            User.objects.filter(username__in=chunk).update(is_active=False)
            if "d" in chunk:
                fail()
            seen.append(text)
            chunk.clear()

    assert (run(queue, task).reason, seen) == ("", chunks.split())
