"""A loop over a queryset sees what a plain ``for`` would, and steps can return rows."""

import uuid
from contextlib import nullcontext

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.contrib.sessions.models import Session
from django.db import connections, transaction
from django.db.models import Count, F, Sum, Window
from django.db.models.expressions import RawSQL
from django.db.models.functions import Upper
from django.utils.timezone import now

from tests.contract.stores import every_store
from tests.races.waiting import until
from tests.steps.helpers import collect, enqueue, fails, run, working

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


@pytest.fixture
def small_pages(monkeypatch):
    for name, size in {"FIRST_CHUNK": 2, "KEYS_PER_PAGE": 3}.items():
        monkeypatch.setattr(f"vtrr_django.steps.readers.querysets.{name}", size)


@pytest.mark.extended
@every_store
def test_each_shape_gives_the_rows_of_a_plain_loop(store, queue, small_pages):
    users = User.objects.using(store.history_alias)
    groups = [Group.objects.using(users.db).create(name=name) for name in "gh"]
    for name in "caebd":
        users.create(username=name, is_staff=name < "c").groups.set(groups[: 1 + (name == "a")])
    by_key, by_name = users.order_by("pk"), users.order_by("-username")
    shapes = [
        by_name.prefetch_related("groups"),
        by_name.reverse()[1:4],
        by_key[:2],
        by_name.none(),
        users.order_by(Upper("username").desc()).values("username", "id"),
        by_key.values_list("is_staff", flat=True),
        by_name.values_list("username", Upper("username"), named=True),
        by_key.values_list("username").annotate(copy=F("is_staff")),
        by_name.values("username")[:4],
        users.annotate(n=Count("groups")).order_by("-n", "username"),
        groups[0].user_set.order_by("username").values_list("username"),
        by_name.filter(groups__in=groups).distinct(),
        users.values("is_staff").annotate(n=Count("pk")).order_by("n"),
        users.values_list("is_staff").distinct().order_by("is_staff"),
        users.values_list("username", "groups__name").order_by("username", "groups__name"),
        users.filter(is_staff=True).union(users.filter(username="e")).order_by("username"),
        by_key.annotate(n=RawSQL("ROW_NUMBER() OVER (ORDER BY id)", [])).values_list("pk", "n"),
        users.dates("date_joined", "year"),
        users.raw("SELECT * FROM auth_user ORDER BY username"),
    ]
    if connections[users.db].vendor == "postgresql":
        shapes.append(users.order_by("is_staff", "-username").distinct("is_staff"))
    for rows in shapes:
        assert repr(collect(queue, lambda rows=rows: rows)) == repr(list(rows))


def test_a_window_function_sees_all_rows(queue):
    Group.objects.bulk_create(Group(pk=pk, name=pk) for pk in range(1, 151))
    sums, fail = [], fails()

    def task(self):
        rows = Group.objects.annotate(total=Window(Sum("pk"), order_by="pk"))
        for row in self.iterate("rows", rows):
            if row.pk == 120:
                fail()
            sums.append(row.total)

    assert not run(queue, task, interrupt=False).reason
    assert sums == [pk * (pk + 1) // 2 for pk in range(1, 151)]


@pytest.mark.extended
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
def test_rows_that_the_loop_adds_with_random_keys_are_not_its_items(make_queue, block):
    queue, fail = make_queue(MAX_RESULT_BYTES=500, RETRY={"base_delay": 0}), fails()
    Session.objects.bulk_create(Session(uuid.uuid4().hex, str(n), now()) for n in range(300))

    def task(self):
        with block():
            for row in self.iterate("rows", Session.objects.all()):
                if row.session_data == "150":
                    fail()
                row.pk = uuid.uuid4().hex
                row.save()

    job_id = enqueue(queue, task)
    with working(queue):
        until(lambda: queue.find(job_id).finished_at, "the job")
    counts = Session.objects.values("session_data").annotate(n=Count("pk"))
    assert (queue.find(job_id).reason, {row["n"] for row in counts}) == ("", {2})


def test_changing_the_ordered_field_or_leaving_the_slice_moves_no_row(queue, small_pages):
    User.objects.bulk_create(User(username=name) for name in "fedcba")
    seen = []

    def task(self):
        rows = User.objects.filter(is_active=True).order_by("username")[:5]
        for user in self.iterate("users", rows):
            seen.append(user.username)
            user.username, user.is_active = f"z{user.username}", user.username < "c"
            user.save()
            User.objects.filter(username="d").update(is_active=False)

    assert (run(queue, task).reason, seen) == ("", list("abce"))


@pytest.mark.parametrize("orders", [("pk", "-pk"), ("pk", "-name"), ("name", "-pk")])
def test_a_loop_keeps_its_order_if_a_deployment_changes_it(queue, orders):
    rows, first = [Group.objects.create(name=name) for name in "abc"], iter(orders)
    assert collect(queue, lambda: Group.objects.order_by(next(first, orders[1]))) == rows


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_count_that_times_out_only_costs_the_total(store, queue, is_atomic):
    groups, seen = Group.objects.using(store.history_alias), []
    groups.bulk_create(Group(name=name) for name in "ab")

    def slow_count(execute, sql, *args):
        if 'COUNT(*) AS "__count" FROM "auth_group"' in sql:
            sql = "SET LOCAL statement_timeout = 1; SELECT pg_sleep(30)"
        return execute(sql, *args)

    def task(self):
        block = transaction.atomic(groups.db) if is_atomic else nullcontext()
        with connections[groups.db].execute_wrapper(slow_count), block:
            for group in self.iterate("groups", groups):
                seen.append(group.name)

    assert (run(queue, task).reason, seen) == ("", ["a", "b"])


def test_a_step_can_return_rows(queue):
    def task(self):
        group = self.step("create", Group.objects.create, name="a")
        unused = str(group.pk + 10)
        other, created = self.step("other", Group.objects.get_or_create, pk=unused, name="b")
        self.step("rename", Group.objects.filter(pk=group.pk).update, name="c")
        gone = self.step("list", lambda: {"rows": [Group.objects.create(name="d")]})
        self.step("delete", gone["rows"][0].delete)
        return group.name, other.name, created

    assert (run(queue, task).result, Group.objects.count()) == (["c", "b", True], 2)


def test_a_returned_row_keeps_its_unsaved_changes_until_the_row_changes(queue):
    names, rows = [], Permission.objects.select_related("content_type").annotate(n=F("pk") * 0)

    def edit():
        row = rows.get(codename="add_group")
        row.name = "edited"
        return row

    async def task(self):
        row = await self.astep("edit", edit)
        names.append(row.name)
        await self.astep("rename", rows.filter(pk=row.pk).update, name="newer")
        insert = Group.objects.bulk_create
        [group] = await self.astep("insert", insert, [Group(name="g")], ignore_conflicts=True)
        return row.content_type.model, row.n, group.name

    assert (run(queue, task).result, names) == (["group", 0, "g"], ["edited", "newer", "newer"])
