"""Generated jobs without a loop can't tell whether their rows are recorded."""

import random
from collections import OrderedDict

import pytest
from django.db import connection, models
from django.test.utils import CaptureQueriesContext, isolate_apps
from django.utils.functional import cached_property

from tests.steps.custom_fields import ObjectField, tables
from tests.steps.helpers import enqueue
from vtrr_django.steps import loaded
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

METHODS = (
    "repr str format eq ne lt bool len iter getitem contains call "
    "reduce reduce_ex getstate getnewargs copy deepcopy"
)
BASES = (object, dict, OrderedDict, list, str, tuple)
calls = []


def spy_class(base, *, refuses, has_slots=False):
    """Return a class that logs each use of an instance. Its methods run a query, or raise."""

    def method(name):
        def call(self, *args):
            calls.append(name)
            if refuses:
                raise RuntimeError(f"Something has called {name}.")
            connection.cursor().execute("SELECT 'spy'")
            return getattr(base, name, lambda *args: True)(self, *args)

        return call

    def get_attribute(self, name):
        calls.append(name)
        return base.__getattribute__(self, name)

    members = {name: method(name) for name in map("__{}__".format, METHODS.split())}
    members |= {"__getattribute__": get_attribute, "__hash__": object.__hash__}
    return type("Spy", (base,), members | ({"__slots__": ("state",)} if has_slots else {}))


SPIES = [
    spy_class(base, refuses=refuses, has_slots=has_slots)
    for base, has_slots in [(object, True), *((one, False) for one in BASES)]
    for refuses in (False, True)
]


def load(seed):
    """Return a spy that holds its seed, and random containers with more spies."""
    dice = random.Random(seed)

    def part(depth):
        kind = dice.choice(["plain", "list", "dict", "set", "cycle", "spy"] if depth else ["plain"])
        if kind == "plain":
            return dice.choice([None, "text", float("nan"), 10**5000, b"", bytearray(2), load])
        if kind in ("list", "dict"):
            parts = [part(depth - 1) for _ in range(3)]
            return parts if kind == "list" else dict(enumerate(parts))
        if kind == "cycle":
            return root
        return {spy(depth - 1)} if kind == "set" else spy(depth - 1)

    def spy(depth):
        value = dice.choice(SPIES)()
        value.state = [seed, part(depth)]
        return value

    root = spy(0)
    state_of(root).append(part(3))
    return root


def state_of(spy):
    return object.__getattribute__(spy, "state")


def dump(spy):
    calls.append("get_prep_value")
    return state_of(spy)[0]


@pytest.fixture
def model(store):
    with isolate_apps("tests.app"):

        class Row(models.Model):
            parent = models.ForeignKey("self", models.CASCADE, null=True, related_name="children")
            value = ObjectField(load, dump)
            data = models.JSONField(default=dict)

            class Meta:
                app_label, ordering = "app", ("pk",)

            def __str__(self):
                raise RuntimeError("Something has called __str__.")

            def __eq__(self, other):
                calls.append("Row.__eq__")
                return super().__eq__(other)

            __hash__ = models.Model.__hash__

            @cached_property
            def cache(self):
                return {"rows": Row.objects.in_bulk(), "values": [load(self.pk)]}

        with tables(Row):
            yield Row


QUERIES = [
    lambda rows: rows.all(),
    lambda rows: rows.select_related("parent"),
    lambda rows: rows.prefetch_related("children"),
    lambda rows: rows.defer("value"),
    lambda rows: rows.annotate(copy=models.F("value")),
]
ACTIONS = [
    lambda job, row, number: row.cache,
    lambda job, row, number: row.parent,
    lambda job, row, number: setattr(row, "value", load(number)),
    lambda job, row, number: state_of(row.value).insert(0, number),
    lambda job, row, number: row.data.update({str(number): [number]}),
    lambda job, row, number: row.save(),
    lambda job, row, number: row.save(update_fields=["value"]),
    lambda job, row, number: type(row).objects.bulk_update([row], ["value", "data"]),
    lambda job, row, number: row.refresh_from_db(),
    lambda job, row, number: row.refresh_from_db(fields=["value"]),
    lambda job, row, number: job.step(f"save {number}", row.save),
]


def observe(queue, model, seed):
    """Run a job, and return its result, its queries and what it has done to the values."""

    def task(self):
        dice = random.Random(seed)
        for query in range(3):
            rows = list(dice.choice(QUERIES)(model.objects))
            assert loaded._is_recorded(rows[0]) == loaded.may_loop(task)
            for number in range(10):
                dice.choice(ACTIONS)(self, dice.choice(rows), 100 * seed + 10 * query + number)
        return [[dump(row.value), row.data] for row in rows]

    model.objects.all().delete()
    for pk in (1, 2, 3):
        model.objects.create(pk=pk, parent_id=pk - 1 or None, value=load(seed + pk))
    queue.runnables.clear()
    job_id = enqueue(queue, task)
    calls.clear()
    with CaptureQueriesContext(connection) as queries:
        run_jobs(queue)
    job = queue.find(job_id)
    assert job.status == "completed", job.traceback
    return job.result, [one["sql"] for one in queries if "vtrr_" not in one["sql"]], calls[:]


def test_a_job_without_a_loop_has_the_same_results_queries_and_calls(queue, model, monkeypatch):
    for seed in range(10):
        monkeypatch.setattr(loaded, "may_loop", lambda task: False)
        expected = observe(queue, model, seed)
        monkeypatch.setattr(loaded, "may_loop", lambda task: True)
        assert observe(queue, model, seed) == expected, f"Seed {seed}"
