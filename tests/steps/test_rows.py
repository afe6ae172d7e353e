"""After a yield, rows have the values that they would have in memory without it."""

import inspect
import pickle
from functools import partial
from uuid import uuid4

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.db import models
from django.db.models import Count, F, Prefetch, Window
from django.db.models.functions import RowNumber
from django.db.models.signals import post_save

from tests.contract.stores import every_store
from tests.steps.helpers import enqueue, fails, run
from tests.steps.test_released_programs import prefetched_users
from vtrr_django.models import ScheduleState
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
def test_a_step_that_updates_its_items_row_does_not_change_the_item(store, queue, users, chunk):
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
        assert len(runs) > 3
        for name in "ab":
            users.filter(username=name).update(email=f"{name}@")
        return seen

    check(users.values("email"))
    check(users.values_list("email", flat=True))
    check(users.values_list("email", "pk", named=True).order_by("email"))
    assert [user.email for user in check(users.exclude(email=""))] == ["a@", "b@"]


def test_an_inner_loop_changes_neither_annotations_nor_related_rows(queue, permission):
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
    assert run_jobs(queue, interrupt=True).released > 2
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


@pytest.mark.parametrize(("fields", "email"), [(None, "paid"), (["is_staff"], "a@")])
def test_a_repeated_save_does_not_undo_a_step(queue, users, fields, email):
    rows, seen = users.filter(username="a"), []

    def task(self):
        for user in self.iterate("users", rows):
            user.is_staff = True
            user.save(update_fields=fields)
            self.step("pay", rows.update, email="paid")
            self.step("mail", seen.append, user.email)

    assert (run(queue, task).reason, rows.get().email, seen) == ("", "paid", [email])


def test_a_retry_after_a_yield_gets_the_row_as_it_is(queue, users):
    seen, fail = [], fails()

    def task(self):
        for user in self.iterate("users", users.filter(username="a")):
            self.step("clear", users.update, email="")
            seen.append(user.email)
            fail()

    assert (run(queue, task).reason, seen) == ("", ["a@", ""])


@pytest.mark.parametrize("has_changed", [False, True])
def test_an_item_whose_prefetched_rows_have_changed_keeps_its_slot(
    queue, users, caplog, has_changed
):
    seen = []

    def task(self):
        for group in self.iterate("groups", Group.objects.prefetch_related("user_set")):
            self.step("change", users.delete if has_changed else partial(users.update, email=""))
            self.step("mail", seen.extend, sorted(user.email for user in group.user_set.all()))

    assert (run(queue, task).reason, seen) == ("", ["a@", "b@"])
    assert ("the row's 'user' has changed" in caplog.text) == has_changed


def test_a_loop_gets_the_instances_that_were_prefetched(queue, users):
    def task(self):
        group = Group.objects.prefetch_related("user_set").get()
        for user in self.iterate("users", group.user_set.all()):
            user.is_staff = True
            user.save()
        return [user.is_staff for user in group.user_set.all()]

    assert run(queue, task, interrupt=False).result == [True, True]


def test_loaded_rows_get_current_annotations_and_related_rows(queue, users, permission):
    permission.user_set.set(users.all())
    seen = []

    def change():
        ContentType.objects.filter(permission=permission).update(app_label="new")
        Permission.objects.filter(pk=permission.pk).update(name="new")
        users.update(email="new")
        users.filter(username="b").delete()

    def task(self):
        rows = Permission.objects.filter(pk=permission.pk).select_related("content_type")
        rows = rows.prefetch_related("user_set", Prefetch("user_set", to_attr="people"))
        rows = rows.annotate(label=F("name")).defer("name")
        for row in rows:
            row.note = row.name
        self.step("change", change)
        for row in self.iterate("rows", rows):
            seen.extend([row.note, row.name, row.label, row.content_type.app_label])
            seen.extend(user.email for user in (*row.user_set.all(), *row.people))

    assert (run(queue, task, interrupt=False).reason, seen) == ("", ["old", *["new"] * 5])


def test_a_nested_prefetch_keeps_its_selection_and_gets_current_values(queue, users):
    Group.objects.create(name="other").user_set.set(users.all())
    seen = []

    def task(self):
        others = Prefetch("user_set__groups", Group.objects.exclude(name="group"))
        group = Group.objects.prefetch_related(others).get(name="group")
        self.step("rename", Group.objects.filter(name="other").update, name="new")
        for user in self.iterate("users", group.user_set.all()):
            seen.append([one.name for one in user.groups.all()])

    assert (run(queue, task, interrupt=False).reason, seen) == ("", [["new"], ["new"]])


@pytest.mark.parametrize("interrupt", [False, True])
def test_loaded_rows_keep_the_fields_that_the_task_has_assigned_and_not_saved(
    queue, users, interrupt
):
    def task(self):
        rows, other = users.all(), User()
        if not rows:
            return
        for row in self.iterate("first", rows):
            row.email = "saved"
            row.save()
        for row in rows:
            row.first_name = "assigned"
            row.last_name += "added"
        other.email = "another object's"
        self.step("pay", users.update, email="paid")
        for row in self.iterate("second", rows):
            row.save()

    assert not run(queue, task, interrupt=interrupt).reason
    stored = set(users.values_list("email", "first_name", "last_name"))
    assert stored == {("paid", "assigned", "added")}


def rename(rows):
    for row in rows:
        row.first_name = "changed"


def rename_before_another_save(rows):
    rename(rows)
    Group.objects.create(name=uuid4().hex)


def rename_and_reload_another_field(rows):
    rename(rows)
    for row in rows:
        row.refresh_from_db(fields=["last_name"])


def set_attributes(rows):
    for row in rows:
        setattr(row, "first_name", "changed")  # noqa: B010


def rename_and_save_another_field(rows):
    rename(rows)
    for row in rows:
        row.save(update_fields=["last_name"])


@pytest.mark.parametrize("interrupt", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        rename,
        rename_before_another_save,
        set_attributes,
        rename_and_save_another_field,
        rename_and_reload_another_field,
    ],
)
def test_loaded_rows_keep_the_changes_of_any_code(queue, users, caplog, change, interrupt):
    def task(self):
        change(rows := users.all())
        self.step("pay", users.update, email="paid")
        for row in self.iterate("rows", rows):
            row.save()

    assert not run(queue, task, interrupt=interrupt).reason
    assert set(users.values_list("first_name", "email")) == {("changed", "paid")}
    assert "cannot tell" not in caplog.text


@pytest.mark.parametrize(
    "shape",
    [
        lambda rows: rows.only("pk"),
        lambda rows: rows.annotate(number=Window(RowNumber())),
        lambda rows: prefetched_users(),
    ],
)
def test_other_shapes_of_loaded_rows_keep_their_changes(queue, users, shape):
    def task(self):
        rename(rows := shape(users))
        return [row.first_name for row in self.iterate("rows", rows)]

    assert run(queue, task, interrupt=False).result == ["changed"] * 2


def test_changed_annotations_and_related_rows_are_kept(queue, permission):
    def task(self):
        rows = Permission.objects.filter(pk=permission.pk).select_related("content_type")
        [row] = rows = rows.annotate(label=F("name"))
        row.label = row.content_type.model = "changed"
        return [[one.label, one.content_type.model] for one in self.iterate("rows", rows)]

    assert run(queue, task, interrupt=False).result == [["changed", "changed"]]


def store_in_bulk(rows):
    rename(rows)
    User.objects.bulk_update(iter(rows), ["first_name"])


def save_an_expression(rows):
    for row in rows:
        row.first_name = F("username")
        row.save()


def reload(rows):
    User.objects.update(first_name="changed")
    for row in rows:
        row.refresh_from_db()


def reload_as_a_field_tracker_does(rows):
    """django-model-utils keeps the method that the model had when it was defined."""
    list(rows)
    User.objects.update(first_name="changed")
    for row in rows:
        inspect.unwrap(User.refresh_from_db)(row, fields=["first_name"])


def read_with_peers(rows):
    if not hasattr(models, "FETCH_PEERS"):  # Django 6.1 has added it.
        return [row.first_name for row in rows]
    rows._fetch_mode = models.FETCH_PEERS  # fetch_mode() would return another queryset.
    return [row.first_name for row in rows]


@pytest.mark.parametrize(
    "change",
    [
        store_in_bulk,
        save_an_expression,
        reload,
        reload_as_a_field_tracker_does,
        read_with_peers,
        lambda rows: [row.first_name for row in rows],
    ],
)
def test_a_value_that_was_stored_or_reloaded_is_no_unsaved_change(queue, users, change):
    def task(self):
        change(rows := users.defer("first_name"))
        self.step("rename", users.update, first_name="newer")
        return [row.first_name for row in self.iterate("rows", rows)]

    assert run(queue, task, interrupt=False).result == ["newer"] * 2


@pytest.mark.parametrize("in_bulk", [False, True])
def test_a_value_that_a_skipped_step_has_saved_is_no_unsaved_change(queue, users, in_bulk):
    def task(self):
        rename(rows := users.order_by("pk"))
        first = rows[0]
        self.step(
            "save", partial(users.bulk_update, [first], ["first_name"]) if in_bulk else first.save
        )
        self.step("rename", users.update, first_name="newer")
        for row in self.iterate("rows", rows):
            row.save()

    assert not run(queue, task).reason
    assert [user.first_name for user in users.order_by("pk")] == ["newer", "changed"]


@pytest.mark.parametrize(("later", "name"), [(False, "+"), (True, "changed")])
def test_an_increment_that_a_skipped_step_has_saved_counts_once(queue, users, later, name):
    def task(self):
        for row in (rows := users.all()):
            row.first_name += "+"
        self.step("save", users.bulk_update, rows, ["first_name"])
        if later:
            rename(rows)
        for row in self.iterate("rows", rows):
            row.save()

    assert not run(queue, task).reason
    assert [user.first_name for user in users.all()] == [name] * 2


def test_a_row_can_return_to_a_value_that_it_has_reloaded(queue, users):
    def task(self):
        reload_as_a_field_tracker_does(rows := users.all())
        save_an_expression(rows)
        rename(rows)
        return [row.first_name for row in self.iterate("rows", rows)]

    assert run(queue, task, interrupt=False).result == ["changed"] * 2


def test_a_cached_queryset_does_not_undo_a_skipped_step(queue, users):
    cached = pickle.dumps(users.all())

    def task(self):
        self.step("pay", users.update, email="paid")
        for row in self.iterate("rows", pickle.loads(cached)):  # noqa: S301
            row.save()

    assert not run(queue, task).reason
    assert [user.email for user in users.all()] == ["paid"] * 2


def test_a_project_can_send_post_save_with_few_arguments(queue, users):
    def task(self):
        post_save.send(sender=User, instance=users.first(), created=True)
        post_save.send(sender=User, instance=None)
        return [number for number in self.iterate("numbers", [1])]  # noqa: C416

    assert run(queue, task, interrupt=False).result == [1]


@pytest.mark.parametrize(("fields", "name"), [(None, "newer"), (["email"], "changed")])
def test_a_change_that_a_skipped_loop_has_saved_is_no_unsaved_change(queue, users, fields, name):
    def task(self):
        rename(rows := users.all())
        for row in self.iterate("first", rows):
            row.save(update_fields=fields)
        self.step("rename", users.update, first_name="newer")
        for row in self.iterate("second", rows):
            row.save()

    assert not run(queue, task).reason
    assert [user.first_name for user in users.all()] == [name] * 2


def test_the_values_that_a_yield_has_restored_are_no_unsaved_changes(queue, users):
    def task(self):
        list(rows := users.filter(username="a"))
        for _ in self.iterate("first", rows):
            self.step("pay", users.update, email="paid")
            self.step("log", int)
        for row in self.iterate("second", rows):
            row.save()

    assert (run(queue, task).reason, users.get(username="a").email) == ("", "paid")


@pytest.mark.parametrize(("has_step", "name"), [(False, "changed"), (True, "")])
def test_rows_that_the_job_has_not_loaded_cause_a_warning(queue, users, caplog, has_step, name):
    rename(rows := users.all())

    def task(self):
        if has_step:
            self.step("log", int)
        return [row.first_name for row in self.iterate("rows", rows)]

    assert run(queue, task, interrupt=False).result == [name] * 2
    assert caplog.text.count("auth.User.first_name before loop 'rows'") == 1
    assert "Pass list(rows)" in caplog.text


def test_a_direct_call_keeps_the_changes_too(queue, users):
    @queue.task
    def task(self):
        rename(rows := users.all())
        self.step("pay", users.update, email="paid")
        return {(row.first_name, row.email) for row in self.iterate("rows", rows)}

    assert task() == {("changed", "paid")}


def test_a_change_inside_a_loaded_rows_json_is_kept(queue):
    ScheduleState.objects.create(zones=["stored"], handled_until=0)

    def task(self):
        rows = ScheduleState.objects.all()
        for row in rows:
            row.zones.append("added")
        return [row.zones for row in self.iterate("rows", rows)]

    assert run(queue, task, interrupt=False).result == [["stored", "added"]]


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
def test_a_step_that_gets_another_row_in_a_later_run_logs_a_warning(
    queue, users, caplog, is_pending
):
    def pay(user, log):
        users.filter(pk=user.pk).update(is_active=False)

    def task(self):
        log = Group.objects.create(name=uuid4().hex)
        for number, user in enumerate(users.filter(is_active=True) if is_pending else users.all()):
            self.step(f"pay {number}", pay, user, log)

    assert not run(queue, task).reason
    assert ("to step 'pay 0', but gets the result" in caplog.text) == is_pending
