"""Rows come from the database, and a job only yields inside one that hasn't changed there."""

from functools import partial
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.db.models import Count, Window
from django.db.models.functions import RowNumber

from tests.contract.stores import every_store
from tests.steps.helpers import enqueue, fails, run
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


@pytest.fixture
def users(store):
    users = User.objects.using(store.history_alias)
    group = Group.objects.using(users.db).create(name="group")
    group.user_set.set(users.create(username=name, email=f"{name}@") for name in "ab")
    return users


@pytest.fixture
def permission(store):
    """A row with a foreign key. The flush after a test leaves these two tables alone."""
    kind = ContentType.objects.create(app_label="old", model="thing")
    yield Permission.objects.create(content_type=kind, codename="use", name="old")
    kind.delete()


@pytest.mark.extended
@every_store
@pytest.mark.parametrize("chunk", [None, 2])
def test_a_step_that_updates_its_items_row_does_not_change_the_item(
    store, queue, users, caplog, chunk
):
    def check(rows):
        expected, seen, runs = repr(list(rows.all())), [], []

        def task(self):
            runs.append(None)
            for item in self.iterate("users", rows, chunk=chunk):
                own = users.filter(username__in="ab" if chunk else "ab"[len(seen)])
                self.step("clear", own.update, email="")
                self.step("other", int)
                seen.extend(item if chunk else [item])

        assert (run(queue, task).reason, repr(seen)) == ("", expected)
        assert len(runs) > 1
        for name in "ab":
            users.filter(username=name).update(email=f"{name}@")
        return seen

    check(users.values("email"))
    check(users.annotate(number=Window(RowNumber())).values_list("pk", "email"))
    check(users.values_list("email", flat=True))
    check(users.values_list("email", "pk", named=True).order_by("email"))
    assert [user.email for user in check(users.exclude(email=""))] == ["a@", "b@"]
    assert "keeps its slot" not in caplog.text


def test_an_inner_loop_changes_neither_annotations_nor_related_rows(queue, permission, caplog):
    seen, kind = [], permission.content_type
    rows = Permission.objects.filter(pk=permission.pk).select_related("content_type")
    rows.get().group_set.set(Group.objects.create(name=name) for name in "gh")

    def task(self):
        for row in self.iterate("permissions", rows.annotate(n=Count("group"))):
            for group in self.iterate("groups", row.group_set):
                group.delete()
                ContentType.objects.filter(pk=kind.pk).update(app_label="changed")
            self.step("charge", seen.append, [row.n, row.content_type.app_label])

    job_id = enqueue(queue, task)
    assert run_jobs(queue, interrupt=True).released == 1
    assert "The row of loop 'permissions' has changed ('n')" in caplog.text
    assert (queue.find(job_id).reason, seen) == ("", [[2, "old"]])


def test_code_before_and_after_a_step_sees_what_that_step_has_assigned(queue, users):
    seen = []

    def clear(user):
        user.email, user.last_name = "", "unsaved"
        user.save(update_fields=["email"])

    def task(self):
        for user in self.iterate("users", users):
            email = user.email
            self.step("clear", partial(clear, user))
            self.step("mail", seen.append, [email, user.email, user.last_name])

    assert (run(queue, task).reason, seen) == ("", [["a@", "", "unsaved"], ["b@", "", "unsaved"]])


def test_what_inner_items_have_saved_in_the_outer_row_is_kept(queue, users):
    def task(self):
        for user in self.iterate("users", users):
            for letter in self.iterate("letters", "xyz"):
                user.email += letter
                user.save()

    assert not run(queue, task).reason
    assert [user.email for user in users.order_by("pk")] == ["a@xyz", "b@xyz"]


def test_a_repeated_save_does_not_undo_a_step(queue, users):
    rows = users.filter(username="a")

    def task(self):
        for user in self.iterate("users", rows):
            user.is_staff = True
            user.save()
            self.step("pay", rows.update, email="paid")
            self.step("mail", int)

    assert (run(queue, task).reason, rows.get().email) == ("", "paid")


def test_a_retry_gets_the_row_as_it_is(queue, users):
    seen, fail = [], fails()

    def task(self):
        for user in self.iterate("users", users.filter(username="a")):
            self.step("clear", users.update, email="")
            seen.append(user.email)
            fail()

    assert (run(queue, task).reason, seen) == ("", ["a@", ""])


@pytest.mark.parametrize("change", [None, "update", "delete"])
def test_a_job_yields_inside_an_item_unless_its_prefetched_rows_have_changed(queue, users, change):
    seen, changes = [], {"update": partial(users.update, email=""), "delete": users.delete}

    def task(self):
        for group in self.iterate("groups", Group.objects.prefetch_related("user_set")):
            seen.append("began")
            self.step("change", changes.get(change, int))
            self.step("mail", seen.extend, sorted(user.email for user in group.user_set.all()))

    assert not run(queue, task).reason
    assert (seen.count("began") == 1, [one for one in seen if "@" in one]) == (
        bool(change),
        ["a@", "b@"],
    )


def prefetched():
    return Group.objects.prefetch_related("user_set").get().user_set


def evaluated(rows):
    len(rows)
    return rows


@pytest.mark.parametrize(
    "select", [lambda: evaluated(User.objects.all()), prefetched, lambda: prefetched().all()]
)
def test_an_evaluated_queryset_is_refused_until_it_is_read_again(queue, users, select):
    cures = [lambda rows: rows]

    def task(self):
        rows = select()
        self.step("pay", users.update, email="paid")
        for row in self.iterate("rows", cures[-1](rows)):
            row.is_staff = True
            row.save()

    job = run(queue, task, interrupt=False)
    assert ("Add .all()" in job.reason, job.delivery_count) == (True, 0)
    cures.append(lambda rows: rows.all().all())
    queue.requeue(job.id)
    assert run_jobs(queue).succeeded == 1
    assert list(users.values_list("email", "is_staff")) == [("paid", True)] * 2


def test_a_new_instance_that_a_step_saves_has_its_row_in_later_runs(queue):
    async def task(self):
        group = Group(name=uuid4().hex)
        await self.astep("save", group.save)
        await self.astep("again", group.asave)
        return [group.pk, group.name, group._state.adding]

    assert run(queue, task).result == [*Group.objects.values_list("pk", "name").get(), False]


def test_a_steps_change_does_not_replace_a_newer_value(queue, users):
    def activate(user):
        user.email = "active"
        user.save()

    def task(self):
        user = users.get(username="a")
        self.step("activate", activate, user)
        self.step("cancel", users.update, email="cancelled")
        return user.email

    assert run(queue, task).result == "cancelled"


@pytest.mark.parametrize("is_pending", [False, True])
def test_a_step_that_gets_another_row_in_a_later_run_fails(queue, users, is_pending):
    def pay(user, log):
        users.filter(pk=user.pk).update(is_active=False)

    def task(self):
        log = Group.objects.create(name=uuid4().hex)
        for number, user in enumerate(users.filter(is_active=True) if is_pending else users.all()):
            self.step(f"pay {number}", pay, user, log)

    job = run(queue, task)
    assert job.status == ("failed" if is_pending else "completed")
    assert ("step 'pay 0': An earlier run has finished it for another" in job.reason) == is_pending
