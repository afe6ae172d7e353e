"""Generated programs have the same effects as in plain Python, wherever they are interrupted."""

import os
import random
import zlib

import pytest
from asgiref.sync import async_to_sync

from tests.steps.helpers import run
from tests.steps.programs import Declined, PlainJob, Program, pages
from vtrr_django.execution.leases import LeaseTracker

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite"), pytest.mark.all_versions]

PROGRAMS = int(os.environ.get("VTRR_TEST_PROGRAMS", "20"))


def number(*values):
    return zlib.crc32(repr(values).encode()) % 100


def add(state, amount):
    if state is not None:
        state["n"] += amount
        state["seen"].append(amount)


def load(program, effects, fails):
    def work(state, *place):
        add(state, 1)
        if fails():
            raise OSError
        effects.append((*place, number(state)))
        return number(place)

    def decline(*place):
        if not program.retries:  # A retry calls the step again.
            effects.append(place)
        if number(place) < 70:
            raise Declined(code=number(place))

    names = {"work": work, "decline": decline, "add": add, "pages": pages, "Declined": Declined}
    names["chance"] = lambda *values: number(*values) < 40
    exec(program.source, names)  # noqa: S102
    return names["task"]


@pytest.mark.parametrize("kind", ["basic", "sync", "async", "retries"])
def test_an_interrupted_program_equals_a_plain_run(queue, kind, monkeypatch):
    rng, rate = random.Random(), [0]
    interrupts = property(lambda self: rng.random() < rate[0], lambda self, value: None)
    monkeypatch.setattr(LeaseTracker, "interrupts", interrupts, raising=False)
    is_async, retries, wrong = kind == "async", kind == "retries", []
    for seed in range(PROGRAMS):
        rng.seed(f"{kind} {seed}")
        program = Program(rng, basic=kind == "basic", is_async=is_async, retries=retries)
        expected, effects, rate[0] = [], [], rng.choice([1, 0.4, 0.1])
        plain = load(program, expected, bool)
        result = (async_to_sync(plain) if is_async else plain)(PlainJob())
        task = load(program, effects, lambda: retries and rng.random() < 0.2)
        task.__name__ = f"task{seed}"
        job = run(queue, task, max_retries=1000)
        if job.reason or (effects, job.result) != (expected, result):
            wrong.append(f"Seed {seed}: {job.reason}\n{program.source}\n{effects}\n{expected}")
    assert not wrong, f"{len(wrong)} programs differ. The shortest:\n{min(wrong, key=len)}"
