"""Wherever it is interrupted, a generated program acts as in plain Python, or is refused."""

import itertools
import os
import random
import zlib
from contextlib import nullcontext

import pytest
from asgiref.sync import async_to_sync

from tests.steps.helpers import enqueue, load
from tests.steps.programs import Declined, PlainJob, Program, pages
from vtrr_django.execution.yielding import Slice
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite"), pytest.mark.all_versions]

PROGRAMS = int(os.environ.get("VTRR_TEST_PROGRAMS", "4"))
MAX_POINTS = 25

REFUSALS = ("which a later run would lose", "was left without break", "directly to one for")


def number(*values):
    return zlib.crc32(repr(values).encode()) % 100


def add(state, amount):
    if state is not None:
        state["n"] += amount
        state["seen"].append(amount)


class Trial:
    """One job. At point number ``at``, it raises ``end``, or else is asked to yield."""

    def __init__(self, at=None, end=None):
        self.at, self.end, self.points, self.effects = at, end, 0, []
        self.is_busy = self.is_dead = False

    def point(self):
        self.points += 1
        if self.points - 1 == self.at or self.at == "all":
            self.is_busy, self.is_dead = self.end is None, self.end is SystemExit
            if self.end:
                raise self.end

    def work(self, state, *place):
        add(state, 1)
        if place[0] != "item":
            self.point()
        self.effects.append((*place, number(state)))
        return number(place)

    def decline(self, *place):
        self.effects.append(("decline", *place))
        if number(place) < 70:
            raise Declined(code=number(place))

    def history(self):
        """Return the effects without those that a retry or a crash may repeat.

        Those are items without steps, and declined steps that no finished step has followed.
        """
        found, repeatable = [], []
        for effect in self.effects:
            if not (self.end and effect in repeatable):
                found.append(effect)
            repeatable = [*repeatable, effect] if effect[0] in ("item", "decline") else []
        return found


@pytest.fixture
def trials(monkeypatch):
    """Make the last of these decide when the job yields, and when its worker can no longer save."""
    trials, save = [], Slice._save

    def why_yield(self, now):
        if trials[-1].points % 3 == 0:
            self.save()  # A worker saves a loop's position twice a second.
        return "Its worker is busy." if trials[-1].is_busy else ""

    def give_up(self, reason, original=Slice._yield):
        trials[-1].is_busy = False
        original(self, reason)

    monkeypatch.setattr(Slice, "_why_yield", why_yield)
    monkeypatch.setattr(Slice, "_yield", give_up)
    monkeypatch.setattr(Slice, "_save", lambda self: trials[-1].is_dead or save(self))
    return trials


@pytest.mark.parametrize("kind", ["basic", "sync", "async", "careless"])
def test_every_yield_retry_and_crash(store, queue, tmp_path, trials, kind):
    names = {"add": add, "pages": pages, "Declined": Declined, "nullcontext": nullcontext}
    names["chance"] = lambda *values: number(*values) < 40
    for name in ("point", "work", "decline"):
        names[name] = lambda *args, name=name: getattr(trials[-1], name)(*args)

    def programs():
        options = {"basic": kind == "basic", "is_async": kind == "async"}
        for seed in itertools.count():
            program = Program(
                random.Random(f"{kind} {seed}"), careless=kind == "careless", **options
            )
            task = load(tmp_path, program.source, **names)
            trials.append(plain := Trial())
            result = (async_to_sync(task) if kind == "async" else task)(PlainJob())
            if 5 < plain.points <= MAX_POINTS:
                yield program.source, task, plain, result

    yields = refusals = 0
    for source, task, plain, result in itertools.islice(programs(), PROGRAMS):
        cases = itertools.product(range(plain.points), (None, OSError, SystemExit))
        for at, end in [("all", None), *cases]:
            trials.append(trial := Trial(at, end))
            job_id = enqueue(queue, task)
            yields += run_jobs(queue).released
            if trial.is_dead:
                trial.is_dead = False
                store.advance(queue.name, 3600)
                run_jobs(queue)
            job, case = queue.find(job_id), f"{end} at {at}\n{source}"
            plain.end, history = end, trial.history()
            if kind == "careless" and any(one in job.reason for one in REFUSALS):
                assert end or "directly" in job.reason, case  # A yield never fails a job.
                assert history == plain.history()[: len(history)], case
                refusals += 1
            else:
                assert (job.reason, job.result, history) == ("", result, plain.history()), case
    assert yields > PROGRAMS
    assert bool(refusals) == (kind == "careless")
