"""``iterate()`` returns a queryset's rows in the order of a plain loop."""

import json

import pytest
from django.db import connection, models
from django.db.models import Count, F, Sum, Window
from django.test.utils import isolate_apps

from tests.steps.helpers import collect, enqueue, fails
from vtrr_django import Discard
from vtrr_django.models import JobStep
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

DAYS = [2, 3, 1]


@pytest.fixture
def tables(store):
    with isolate_apps("tests.app"):

        class Entry(models.Model):  # noqa: DJ008
            day = models.IntegerField()

            class Meta:
                app_label, ordering = "app", ["day"]

        class Receipt(models.Model):  # noqa: DJ008
            entry = models.OneToOneField(Entry, models.CASCADE, primary_key=True)

            class Meta:
                app_label, ordering = "app", ["entry"]

        with connection.schema_editor() as editor:
            for model in (Entry, Receipt):
                editor.create_model(model)
        for day in DAYS:
            Receipt.objects.create(entry=Entry.objects.create(day=day))
        yield Entry, Receipt
        with connection.schema_editor() as editor:
            for model in (Receipt, Entry):
                editor.delete_model(model)


def with_total(rows):
    return rows.annotate(total=Window(Sum("day")))


@pytest.mark.parametrize(
    ("ordering", "change", "days"),
    [
        (["day"], lambda rows: rows, [1, 2, 3]),
        (["day"], lambda rows: rows.reverse(), [3, 2, 1]),
        (["day"], with_total, [1, 2, 3]),
        ([F("day").desc()], lambda rows: rows, [3, 2, 1]),
        (["-id"], lambda rows: rows, DAYS[::-1]),
        (["day"], lambda rows: rows.order_by(), DAYS),
        (["day"], lambda rows: rows.order_by("pk"), DAYS),
        (["day"], lambda rows: rows.annotate(receipts=Count("receipt")), DAYS),
    ],
)
def test_the_models_ordering(queue, tables, ordering, change, days):
    model = tables[0]
    model._meta.ordering = ordering
    assert [row.day for row in collect(queue, lambda: change(model.objects.all()))] == days


def test_a_key_that_is_ordered_by_its_related_model(queue, tables):
    rows = tables[1].objects
    for items in (rows.all, rows.order_by("entry").all, rows.order_by("entry_id").all):
        assert collect(queue, items) == list(items())


@pytest.mark.parametrize("change", [lambda rows: rows, with_total], ids=["cursor", "whole"])
def test_a_loop_that_an_earlier_release_has_begun_keeps_its_order(queue, tables, change):
    model, days, stop = tables[0], [], fails(error=Discard("Deploying"))

    def task(self):
        for row in self.iterate("entries", change(model.objects.all())):
            if days:
                stop()
            days.append(row.day)

    model._meta.ordering = []  # That release has ignored it.
    job_id = enqueue(queue, task)
    run_jobs(queue)
    JobStep.objects.exclude(name="entries").delete()
    state = json.loads(JobStep.objects.get().state)
    state["details"].pop("uses_meta", None)
    JobStep.objects.update(state=json.dumps(state))
    model._meta.ordering = ["day"]
    queue.requeue(job_id)
    assert (run_jobs(queue).succeeded, days) == (1, DAYS)
