"""``iterate()``. Most jobs are interrupted after every item."""

import asyncio
import itertools
import tracemalloc
import uuid
from datetime import date

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.db import connection, models
from django.db.models import Count
from django.db.models.functions import Abs
from django.test.utils import isolate_apps

from tests.steps.helpers import collect, fails, run
from vtrr_django import Snooze

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


@pytest.fixture
def users(store):
    User.objects.bulk_create(User(username=name) for name in "cabd")
    return User.objects.all()


def page_of(cursor):
    """The cursor is a date, which must keep its type."""
    day = cursor.day if cursor else 1
    return [day], "" if day == 3 else date(2030, 1, day + 1)


@pytest.mark.extended
@pytest.mark.parametrize("is_async", [False, True])
def test_each_kind_of_items_resumes(queue, users, is_async):
    pks = list(users.order_by("pk").values_list("pk", flat=True))
    for items, expected in [
        (range(10, 0, -4), [10, 6, 2]),
        (["x", None, "x"], ["x", None, "x"]),
        ([], []),
        (page_of, [[1], [2], [3]]),
        (User.objects, [User(pk=pk) for pk in pks]),
        (users.none(), []),
        (users.order_by("-id", "username").values_list("pk", flat=True), pks[::-1]),
        (users.order_by("pk").reverse().values_list("pk", flat=True), pks[::-1]),
        (users.filter(username="a").values("username", "id"), [{"username": "a", "id": pks[1]}]),
        (users.values_list("username", "pk", named=True), list(zip("cabd", pks, strict=True))),
        (users.annotate(n=Count("groups")).values_list("n", "pk"), [(0, pk) for pk in pks]),
    ]:
        assert collect(queue, lambda items=items: items, is_async=is_async) == expected


def test_an_async_function_can_supply_the_cursor(queue):
    async def fetch(cursor):
        await asyncio.sleep(0)
        return page_of(cursor)

    assert collect(queue, lambda: fetch, is_async=True) == [[1], [2], [3]]


@pytest.mark.extended
@pytest.mark.parametrize("kind", ["uuid", "composite", "inherited"])
@isolate_apps("tests.app")
def test_other_keys_and_a_default_ordering(queue, kind, monkeypatch):
    class Row(models.Model):  # noqa: DJ008
        if kind == "composite":
            pk = models.CompositePrimaryKey("key", "number")
        key = models.UUIDField(primary_key=kind != "composite", default=uuid.uuid4)
        number = models.IntegerField()

        class Meta:
            app_label, ordering = "app", ("-number",)

    tables, name = [Row], "pk"
    if kind == "inherited":
        tables, name = [Row, type("Child", (Row,), {"__module__": "tests.app.models"})], "key"
    monkeypatch.setattr("vtrr_django.steps.readers.querysets.FIRST_CHUNK", 2)
    with connection.schema_editor() as editor:
        for table in tables:
            editor.create_model(table)
    try:
        manager = tables[-1].objects
        rows = [manager.create(number=n) for n in range(5)]
        assert collect(queue, manager.all) == rows[::-1]
        rows.sort(key=lambda row: row.pk)
        keys = manager.order_by(name).values_list(name, flat=True)
        assert collect(queue, keys.all) == [row.pk for row in rows]
    finally:
        with connection.schema_editor() as editor:
            for table in reversed(tables):
                editor.delete_model(table)


@pytest.mark.parametrize("interrupt", [False, True])
def test_changing_the_rows_skips_none_that_remain(queue, users, interrupt, monkeypatch):
    monkeypatch.setattr("vtrr_django.steps.readers.querysets.FIRST_CHUNK", 1)
    seen = []

    def task(self):
        for user in self.iterate("users", User.objects.filter(is_active=True)):
            own = User.objects.filter(pk=user.pk)
            self.step("claim", own.update, is_active=False)  # The row no longer matches.
            seen.append(user.username)
            if user.username == "c":
                own.delete()
                User.objects.filter(username="b").delete()
                User.objects.create(username="e")  # It came after the loop began.

    job = run(queue, task, interrupt=interrupt)
    assert (job.status, seen) == ("completed", list("cad"))


def test_a_retry_gets_the_row_that_failed_although_it_has_changed(queue, users):
    seen, fail = [], fails()

    def task(self):
        users = self.iterate("users", User.objects.filter(is_active=True))
        for user in users:
            User.objects.filter(pk=user.pk).update(is_active=False)
            if user.username == "a":
                fail()
            seen.append(user.username)

    assert (run(queue, task, interrupt=False).delivery_count, seen) == (1, list("cabd"))


@pytest.mark.parametrize("change", [None, "delete", "update"])
def test_a_yield_inside_an_item_neither_drops_nor_changes_it(queue, change):
    group, seen = Group.objects.create(name="group"), []
    group.user_set.set(User.objects.create(username=name, is_staff=name < "c") for name in "abc")
    groups = Group.objects.filter(name="group", user__is_staff=True).annotate(n=Count("user"))

    def apply():
        if change:
            Group.objects.all().delete() if change == "delete" else Group.objects.update(name="x")

    def task(self):
        for row in self.iterate("groups", groups):
            self.step("change", apply)
            self.step("mail", seen.append, row.n)

    assert (run(queue, task).status, seen) == ("completed", [2])


def test_a_run_that_fails_before_its_first_item_keeps_the_position(queue):
    seen, fail = [], fails(2)

    def task(self):
        for number in self.iterate("numbers", range(3)):
            if number:
                fail()
            seen.append(number)

    assert (run(queue, task).delivery_count, seen) == (2, [0, 1, 2])


def test_each_item_has_its_own_steps_and_loops(queue):
    done, fail = [], fails()

    @queue.task
    def other(self):
        for _ in self.iterate("upper", "x"):
            self.step("upper", int)

    def task(self):
        for outer in self.iterate("outer", "ab"):
            other()
            text = self.step("upper", lambda outer=outer: done.append(outer) or outer.upper())
            for inner in self.iterate("inner", range(2)):
                if (outer, inner) == ("b", 1):
                    fail()
                done.append(f"{text}{inner}")
        self.step("upper", done.append, "end")

    job = run(queue, task)
    assert done == ["a", "A0", "A1", "b", "B0", "B1", "end"]
    assert (job.progress.done, job.progress.text) == (2, "outer")


def test_a_loop_resumes_if_its_break_is_followed_by_a_snooze(queue):
    seen, throttled = [], [1]

    def task(self):
        for number in self.iterate("numbers", range(3)):
            if number in throttled:
                throttled.clear()
                break
            seen.append(number)
        if len(seen) < 3:
            raise Snooze

    assert (run(queue, task).status, seen) == ("completed", [0, 1, 2])


def test_a_loop_that_was_left_with_a_caught_exception_resumes(queue):
    seen, fail = [], fails(2)

    def task(self):
        error = None
        try:
            for number in self.iterate("numbers", range(3)):
                if number == 1:
                    fail()
                seen.append(number)
        except OSError as caught:
            error = caught
        self.step("notify", seen.append, "notified")
        if error:
            raise error

    job = run(queue, task, interrupt=False)  # The second attempt fails before any progress.
    assert (job.delivery_count, seen) == (2, [0, "notified", 1, 2])


def stop_iteration(cursor):
    raise StopIteration


def members():
    group = Group.objects.create(name="group")
    group.permissions.set(Permission.objects.all()[:2])
    return Group.objects.filter(permissions__isnull=False)


@pytest.mark.parametrize(
    ("items", "problem"),
    [
        (lambda: {object(), object()}, "this set in another order"),
        (lambda: 5, "must be an iterable"),
        (lambda: lambda cursor: (yield), "Call the generator function"),
        (members, "Add distinct()"),
        (lambda: lambda cursor: [1, 2], "must return a tuple"),
        (lambda: lambda cursor: (1, {2}), "Cannot store a set"),
        (lambda: asyncio.sleep, "Use aiterate()"),
        (lambda: stop_iteration, "raised StopIteration"),
    ],
)
def test_items_that_cannot_resume_are_refused(make_queue, items, problem):
    def task(self):
        for _ in self.iterate("items", items()):
            pytest.fail("An item ran.")

    assert problem in run(make_queue(RETRY=None), task).reason


def test_a_jobs_own_progress_replaces_that_of_its_loop(queue):
    def task(self):
        for number in self.iterate("numbers", range(3)):
            self.progress(10 * number, 99, "own")

    progress = run(queue, task, interrupt=False).progress
    assert (progress.done, progress.total, progress.text) == (20, 99, "own")


def test_a_stop_request_ends_the_loop_and_a_requeue_resumes_it(queue):
    seen = []

    def task(self):
        for number in self.iterate("numbers", range(3)):
            seen.append(number)
            if number == 1:
                queue.stop(self.job.id)

    job = run(queue, task, interrupt=False)
    assert (job.stopped, seen) == (True, [0, 1])
    queue.requeue(job.id)
    queue.worker().run_burst()
    assert (queue.find(job.id).status, seen) == ("completed", [0, 1, 2])


@pytest.mark.parametrize(
    "count",
    [
        pytest.param(30_000, marks=pytest.mark.extended),
        # tracemalloc makes each item several times slower, so this takes about 15 minutes.
        pytest.param(10**6, marks=[pytest.mark.slow, pytest.mark.timeout(3600)]),
    ],
)
@pytest.mark.parametrize("order", ["pk", Abs("pk")], ids=["cursor", "keys"])
def test_memory_is_constant_and_no_item_makes_a_query(make_queue, count, order, monkeypatch):
    queue, queries = make_queue(LEASE_SECONDS=3600, TIME_SLICE=None), itertools.count()
    monkeypatch.setattr("vtrr_django.steps.saving.MAX_INTERVAL", 3600)
    monkeypatch.setattr("vtrr_django.steps.readers.querysets.CHUNK_SECONDS", 3600)
    with connection.cursor() as cursor:
        cursor.execute(
            "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %s) "
            "INSERT INTO auth_group (id, name) SELECT i, i FROM n",
            [count],
        )

    def counting(execute, *args):
        next(queries)
        return execute(*args)

    def task(self):
        _total, _peaks = 0, []
        with connection.execute_wrapper(counting):
            for group in self.iterate("groups", Group.objects.order_by(order)):
                _total += 1
                if group.pk in (5000, count - 1):
                    _peaks.append(tracemalloc.get_traced_memory()[1])
        return _total, _peaks

    tracemalloc.start()
    try:
        total, peaks = run(queue, task, interrupt=False).result
    finally:
        tracemalloc.stop()
    assert total == count
    assert next(queries) <= count / (1000 if order == "pk" else 300) + 100
    assert peaks[1] - peaks[0] < 200_000
    assert peaks[0] < 3_000_000
