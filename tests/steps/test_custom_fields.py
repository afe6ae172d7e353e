"""A loop tells a change to a custom field's value from a read."""

import gc
import weakref
from array import array
from collections import OrderedDict, deque
from contextlib import ExitStack
from datetime import UTC, datetime
from decimal import Decimal
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.contrib.auth.models import Group
from django.db import OperationalError, connection, models
from django.test.utils import CaptureQueriesContext, isolate_apps
from django.utils.functional import cached_property

from tests.steps.custom_fields import Limits, Money, MoneyField, ObjectField, Plan, Stream, tables
from tests.steps.helpers import run
from vtrr_django import SoftTimeLimitExceeded
from vtrr_django.steps.identity import digest
from vtrr_django.steps.stamps import stamp_of

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


def stream(text, **more):
    return Stream([{"text": text, "link": "link", **more}])


@pytest.fixture
def make_rows(store):
    """A function that returns the manager of a model with two rows, which have these values."""

    def make(name, field, value, **members):
        members |= {name: field, "note": models.TextField(), "__module__": "tests.app.models"}
        model = type("Row", (models.Model,), members)
        stack.enter_context(tables(model))
        model.objects.bulk_create(model(**{name: value}) for _ in range(2))
        return model.objects

    Group.objects.create(name="link")
    with isolate_apps("tests.app"), ExitStack() as stack:
        yield make


@pytest.fixture
def pages(make_rows):
    return make_rows("body", ObjectField(Stream, Stream.dump), stream("old"))


def save_in_loop(job, rows):
    for row in job.iterate("rows", rows):
        row.note = "saved"
        row.save()


def test_listing_rows_loads_none_of_their_links(queue, pages):
    def task(self):
        with CaptureQueriesContext(connection) as queries:
            return [[row.note for row in pages.all()], len(queries)]

    assert run(queue, task).result == [["", ""], 1]


@pytest.mark.parametrize("interrupt", [False, True])
def test_reading_a_price_does_not_undo_a_step(queue, make_rows, interrupt):
    products = make_rows("price", MoneyField(), 100)

    def task(self):
        rows = products.all()
        sum(row.price.amount for row in rows)
        self.step("raise", products.update, price=120)
        save_in_loop(self, rows)

    assert not run(queue, task, interrupt=interrupt).reason
    assert list(products.values_list("price", "note")) == [(120, "saved")] * 2


def test_a_changed_price_is_kept(queue, make_rows):
    products = make_rows("price", MoneyField(), 100)

    def task(self):
        first, second = rows = products.order_by("pk")
        first.price, second.price.amount = Money(1), 2
        self.step("raise", products.update, price=120)
        save_in_loop(self, rows)

    assert not run(queue, task).reason
    assert list(products.order_by("pk").values_list("price", flat=True)) == [1, 2]


@pytest.mark.parametrize("ids", [{}, {"id": "1"}], ids=["without ids", "with ids"])
@pytest.mark.parametrize("was_saved", [False, True])
def test_only_a_change_inside_a_stream_is_kept(queue, pages, ids, was_saved):
    pages.update(body=stream("old", **ids))

    def task(self):
        read, changed = rows = pages.order_by("pk")
        for row in rows if was_saved else ():
            row.body[0].text = "saved"
            row.save()
        changed.body[0].text = f"changed after {read.body[0].link}"
        self.step("edit", pages.update, body=stream("new"))
        save_in_loop(self, rows)

    assert not run(queue, task, interrupt=False).reason
    assert [row.body[0].text for row in pages.order_by("pk")] == ["new", "changed after link"]


def test_a_stream_that_a_loop_has_saved_and_then_read_changes_once(queue, pages):
    def task(self):
        for row in (rows := pages.all()):
            row.body = stream(f"{row.body[0].text}+")
        for row in self.iterate("first", rows):
            row.save()
            list(row.body)
        save_in_loop(self, rows)

    pages.first().delete()
    assert not run(queue, task).reason
    assert pages.get().body[0].text == "old+"


def test_a_stream_that_a_step_has_saved_and_then_read_changes_once(queue, pages):
    def save_first(rows):
        rows[0].save()
        return [len(row.body) for row in rows]

    def task(self):
        changed, _ = rows = pages.order_by("pk")
        changed.body = stream(f"{changed.body[0].text}+")
        self.step("save", save_first, rows)
        save_in_loop(self, rows)

    assert not run(queue, task).reason
    assert [row.body[0].text for row in pages.order_by("pk")] == ["old+", "old"]


def test_a_change_to_an_object_after_a_skipped_step_has_saved_it_is_kept(queue, pages):
    def task(self):
        for row in (rows := pages.all()):
            row.body[0].text = "saved"
        self.step("save", pages.bulk_update, rows, ["body"])
        for row in rows:
            row.body[0].text = "unsaved"
        save_in_loop(self, rows)

    assert not run(queue, task).reason
    assert [row.body[0].text for row in pages.all()] == ["unsaved"] * 2


def test_a_step_that_saves_another_instance_of_a_row_leaves_the_jobs_change(queue, make_rows):
    products = make_rows("price", MoneyField(), 100)

    def touch(rows):
        for row in rows:
            products.get(pk=row.pk).save()

    def task(self):
        for row in (rows := products.all()):
            row.price = Money(1)
        self.step("touch", touch, rows)
        save_in_loop(self, rows)

    assert not run(queue, task).reason
    assert list(products.values_list("price", flat=True)) == [1, 1]


class Labels(list):
    """A container that stores more than its items."""

    title = ""


def load_labels(number):
    labels = Labels()
    labels.title = number
    return labels


def nested(levels, number):
    value = [number]
    for _ in range(levels):
        value = SimpleNamespace(inner=value)
    return value


def innermost(value):
    while isinstance(value, SimpleNamespace):
        value = value.inner
    return value


def set_first(value, number):
    innermost(value)[0] = number


def first(value):
    return innermost(value)[0]


KINDS = {
    "list": (lambda number: [number], first, set_first),
    "OrderedDict": (lambda number: OrderedDict({0: number}), first, set_first),
    "order of an OrderedDict": (
        lambda number: OrderedDict.fromkeys([number, -2]),
        lambda keys: next(iter(keys)),
        lambda keys, number: keys.move_to_end(number, last=False),
    ),
    "deque": (lambda number: deque([number]), first, set_first),
    "array": (lambda number: array("i", [number]), first, set_first),
    "namespace": (lambda number: nested(3, number), first, set_first),
    "dataclass": (
        lambda number: Plan("free", Limits(number)),
        lambda plan: plan.limits.users,
        lambda plan, number: setattr(plan.limits, "users", number),
    ),
    "attribute of a list": (
        load_labels,
        lambda labels: labels.title,
        lambda labels, number: setattr(labels, "title", number),
    ),
}


@pytest.mark.parametrize("kind", KINDS)
def test_only_a_value_that_has_changed_in_place_is_kept(queue, make_rows, kind):
    load, dump, change = KINDS[kind]
    table = make_rows("value", ObjectField(load, dump), load(-1))

    def task(self):
        _, changed = rows = table.order_by("pk")
        change(changed.value, -2)
        self.step("update", table.update, value=load(3))
        save_in_loop(self, rows)

    assert not run(queue, task, interrupt=False).reason
    assert [dump(row.value) for row in table.order_by("pk")] == [3, -2]


def test_a_value_that_is_too_deep_to_copy_is_kept(queue, make_rows):
    table = make_rows("value", ObjectField(lambda number: nested(500, number), first), [1])

    def task(self):
        for row in (rows := table.all()):
            set_first(row.value, 2)
        save_in_loop(self, rows)

    assert not run(queue, task, interrupt=False).reason
    assert [first(row.value) for row in table.all()] == [2, 2]


def test_an_object_that_a_skipped_step_has_saved_is_no_unsaved_change(queue, make_rows):
    load, dump, _ = KINDS["dataclass"]
    table = make_rows("value", ObjectField(load, dump), load(1))

    def task(self):
        holder = SimpleNamespace(rows=table.all())  # The step doesn't get the rows themselves.
        for row in holder.rows:
            row.value = load(2)
        self.step("save", lambda: table.bulk_update(holder.rows, ["value"]))
        self.step("update", table.update, value=load(3))
        save_in_loop(self, holder.rows)

    assert not run(queue, task).reason
    assert [dump(row.value) for row in table.all()] == [3, 3]


class Status(models.TextChoices):
    PAID = "paid"


@pytest.mark.parametrize(
    "value", ["text", Status.PAID, {"due": [datetime(2030, 1, 2, tzinfo=UTC), Decimal(1)]}]
)
def test_plain_data_has_the_stamp_that_released_versions_have_stored(value):
    assert stamp_of(Group(pk=7, name=value), "name") == digest(f"auth.Group 7 name {value!r}")


@pytest.mark.parametrize("error", [SoftTimeLimitExceeded, OperationalError])
def test_comparing_a_value_hides_no_time_limit_or_outage(queue, pages, monkeypatch, error):
    def task(self):
        for row in (rows := pages.all()):
            list(row.body)
        monkeypatch.setattr(Stream, "_read", Mock(side_effect=error))
        list(map(str, self.iterate("rows", rows)))

    assert error.__name__ in run(queue, task, interrupt=False, max_retries=0).reason


def test_saving_ignores_the_rows_in_a_cached_property(queue, make_rows):
    others = cached_property(lambda row: type(row).objects.in_bulk())
    orders = make_rows("total", models.IntegerField(), 0, others=others, __str__=lambda row: None)

    def task(self):
        for row in orders.all():
            row.total = len(row.others)
            row.save()

    assert not run(queue, task).reason
    assert [row.total for row in orders.all()] == [2, 2]


def test_a_value_that_refers_to_its_row_does_not_keep_it_alive(queue, make_rows):
    table = make_rows("value", ObjectField(lambda _: SimpleNamespace(), lambda _: 0), None)

    def task(self):
        row = table.first()
        row.value.row, row.value.save = row, row.save
        row.save()
        row = weakref.ref(row)
        gc.collect()
        return row() is None

    assert run(queue, task).result is True
