"""``state()``. The generated programs also use it."""

import asyncio
import random
from collections import Counter, defaultdict
from datetime import date
from decimal import Decimal

import pytest
from django.contrib.auth.models import Group

from tests.steps.helpers import fails, run
from vtrr_django.steps.variables import StateVariable

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


def test_a_retry_gets_the_value_after_the_last_finished_item(queue):
    default, starts, fail = {"sum": 0}, [], fails()

    def task(self):
        totals = self.state("totals", default)
        starts.append(totals["sum"])
        for numbers in self.iterate("rows", iter(range(40)), chunk=15):
            totals["sum"] += len(numbers)
            if 20 in numbers:
                fail()
            Group.objects.bulk_create(Group(name=number) for number in numbers)
        return totals

    assert run(queue, task, interrupt=False).result == {"sum": 40}
    assert (starts, default, Group.objects.count()) == ([0, 15], {"sum": 0}, 40)


def test_types_and_references_survive_a_yield(queue):
    results = []

    def task(self):
        found = self.state("found", {"count": Counter(), "by": defaultdict(list), "$": set()})
        for outer in self.iterate("outer", [1, 2, 1]):
            if (outer, b"\0") in found["$"]:
                continue
            found["$"].add((outer, b"\0"))
            own = found["by"][date(2030, 1, outer)]
            for inner in self.iterate("inner", "ab"):
                own.append(Decimal("1.10"))
                found["count"].update([outer, inner])
        results.append((repr(found["count"]), repr(found["by"]), found["$"]))

    assert not run(queue, task).reason
    queue.task(name="direct")(task)()
    assert results[0] == results[1]


def test_a_loop_that_resumes_after_a_later_one_adds_to_its_value(queue):
    fail = fails()

    def task(self):
        seen, errors = self.state("seen", []), []
        for letters in ("abc", "xy"):
            try:
                for letter in self.iterate(letters, letters):
                    seen.append(letter if letter != "b" else fail() or letter)
            except OSError as error:
                errors.append(error)
        if errors:
            raise errors[0]
        return seen

    assert run(queue, task, interrupt=False).result == list("axybc")


def test_a_value_that_lacks_a_skipped_loop_is_refused(queue):
    pending, fail = [1], fails()

    def task(self):
        totals = self.state("totals", {"sum": 0})
        self.step("start", int)
        if pending:
            for _ in self.iterate("rows", "a"):
                totals["sum"] += pending.pop()
        return self.step("report", lambda total: fail() or total, totals["sum"])

    assert "has not reached a step or a loop" in run(queue, task, interrupt=False).reason


@pytest.mark.parametrize("is_inside", [False, True])
def test_concurrent_steps_cannot_change_it(queue, is_inside):
    async def task(self):
        seen = await self.astate("seen", [])

        async def call(name):
            seen.extend(name * is_inside)
            return name

        async for _ in self.aiterate("items", range(2)):
            seen += await asyncio.gather(*(self.astep(name, call, name) for name in "ab"))
        return seen

    job = run(queue, task)
    assert "ran concurrently" in job.reason if is_inside else job.result == list("abab")


def append(value):
    def task(self):
        values = self.state("x", [])
        for _ in self.iterate("items", "a"):
            values.append(values if value == "itself" else value)

    return task


@pytest.mark.extended
@pytest.mark.parametrize(
    ("task", "problem"),
    [
        (lambda self: self.state("x", 0), 'Use a dict, as in {"count": 0}'),
        (lambda self: [self.state("x", []) for _ in "ab"], "already been used"),
        (lambda self: self.iterate("x", "ab", chunk=0), "chunk: Must be an integer"),
        (append(Group()), "state 'x': Cannot store a django.contrib.auth.models.Group"),
        (append({object(): 1}), "Cannot store an object"),
        (append("itself"), "nested more than 30 levels"),
        (append("x" * 1000), "exceeds MAX_RESULT_BYTES"),
    ],
)
def test_a_mistake_fails_the_job_without_a_retry(make_queue, task, problem):
    job = run(make_queue(MAX_RESULT_BYTES=1000), task)
    assert (problem in job.reason, job.delivery_count) == (True, 0), job.reason


def test_snapshots_share_unchanged_parts_and_never_change():
    rng, taken = random.Random(1), []
    default = {name: [[n] for n in range(20)] for name in ("same", "list")}
    variable = StateVariable("x", 0, default | {"dict": {}}, {}, lambda *args: None)
    rows, index = variable.value["list"], variable.value["dict"]
    changes = [
        lambda n: rows.insert(n, [n]),
        lambda n: rows.pop(n % len(rows)),
        lambda n: rng.choice(rows).append(n),
        lambda n: index.setdefault(n, []).append(n),
        lambda n: index.update({n: index.pop(n, [])}),
    ]
    for _ in range(300):
        rng.choice(changes)(rng.randrange(30))
        taken.append((variable.snapshot().value, repr(variable.value)))
    assert all(repr(value) == expected for value, expected in taken)
    assert taken[0][0]["same"] is taken[-1][0]["same"]
