"""A step never gets the result of another call."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context

import pytest

from tests.steps.helpers import enqueue, fails, run
from vtrr_django import Discard
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.models import JobStep
from vtrr_django.steps.records import FURTHEST
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]


@pytest.fixture
def work(queue, monkeypatch):
    """Run a job under a worker, which saves the steps of threads, and interrupt it everywhere."""
    always = property(lambda self: True, lambda self, value: None)
    monkeypatch.setattr(LeaseTracker, "interrupts", always, raising=False)

    def call(task):
        job_id = enqueue(queue, task)
        queue.worker().run_burst()
        return queue.find(job_id)

    return call


def in_new_thread(*call):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(*call).result()


@pytest.mark.extended
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_thread_belongs_to_the_running_item(work, is_shared):
    texts, paid = [], []

    def task(self):
        with ThreadPoolExecutor(1) as pool:
            for name in self.iterate("documents", "xyz"):
                call = self.step, "ocr", lambda name: paid.append(name) or name.upper(), name
                texts.append(pool.submit(*call).result() if is_shared else in_new_thread(*call))

    assert (work(task).reason, texts, paid) == ("", list("XYZ"), list("xyz"))


@pytest.mark.extended
@pytest.mark.parametrize("thread", ["none", "new", "with context", "older"])
def test_each_step_has_its_own_names(work, thread):
    paid, fail = [], fails()

    def read(job, name):
        call = job.step, "ocr", lambda: paid.append(name) or name.upper()
        if thread in ("none", "new"):
            text = in_new_thread(*call) if thread == "new" else call[0](*call[1:])
        else:
            text = pool.submit(*[copy_context().run] * (thread != "older"), *call).result()
        if name == "y":
            fail()
        return text

    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        job = work(lambda self: [self.step(name, read, self, name) for name in "xyz"])
    if thread == "older":
        assert "copy_context().run" in job.reason
    else:
        assert (job.result, paid) == (list("XYZ"), list("xyz"))


def test_a_step_in_an_older_thread_outlasts_a_step_beside_it(work):
    paid, began = [], threading.Event()

    def task(self):
        with ThreadPoolExecutor(1) as pool:
            other = pool.submit(lambda: began.wait(30) and self.step("pay", paid.append, 1))
            self.step("wait", lambda: began.set() or other.result())

    assert (work(task).reason, paid) == ("", [1])


def test_an_asyncio_task_that_outlasts_its_item_has_that_items_names(queue):
    async def task(self):
        go, calls = asyncio.Event(), []

        async def read(name):
            await go.wait()
            return await self.astep("ocr", name.upper)

        async for name in self.aiterate("documents", "xyz"):
            calls.append(asyncio.create_task(read(name)))
        go.set()
        return await asyncio.gather(*calls)

    assert run(queue, task, interrupt=False).result == list("XYZ")


def test_a_context_from_before_the_loop_is_refused(queue):
    def task(self):
        context = copy_context()
        for name in self.iterate("documents", "xy"):
            context.run(self.step, "ocr", str.upper, name)

    assert "Another item or step has used this name" in run(queue, task).reason


def test_a_cursors_function_has_its_items_names(queue):
    seen = []

    def task(self):
        def fetch(cursor):
            return self.step("fetch", str, cursor), None if cursor else 1

        for page in self.iterate("pages", fetch):
            seen.append(page)

    assert (run(queue, task).reason, seen) == ("", ["None", "1"])


def test_a_yield_of_one_loop_repeats_no_item_of_a_concurrent_one(queue):
    seen = []

    async def loop(job, name, seconds):
        async for number in job.aiterate(name, range(3)):
            seen.append(f"{name}{number}")
            await asyncio.sleep(seconds)

    async def task(self):
        await asyncio.gather(loop(self, "a", 0), loop(self, "b", 0.05))

    assert (run(queue, task).reason, sorted(seen)) == ("", ["a0", "a1", "a2", "b0", "b1", "b2"])


def test_a_step_that_the_last_release_saved_inside_another_does_not_run_again(store, queue):
    paid, fail = [], fails(error=Discard)

    def pay(job):
        job.step("card", paid.append, 1)
        fail()

    job_id = run(queue, lambda self: self.step("pay", pay, self)).id
    old = {"value": "null", "finished": True, "done": None, "total": None}
    state = json.dumps(old | {"end": "", "item": "", "inner": {}})
    JobStep.objects.filter(name=FURTHEST).delete()
    assert JobStep.objects.update(name="card", state=state) == 1
    queue.requeue(job_id)
    assert (run_jobs(queue).succeeded, paid) == (1, [1])


@pytest.mark.parametrize("place", ["item", "step"])
def test_a_step_does_not_encode_the_finished_ones_beside_it_again(queue, monkeypatch, place):
    encoded, encode = [], json.JSONEncoder.encode

    def count(encoder, value):
        encoded.append(len(text := encode(encoder, value)))
        return text

    def task(self, steps):
        def work():
            for number in range(steps):
                self.step(f"step {number}", int, number)

        for _ in self.iterate("items", [0]):
            self.step("outer", work) if place == "step" else work()

    def characters(steps):
        task.enqueue(steps, partition_key="a")
        encoded.clear()
        assert run_jobs(queue).succeeded == 1
        return sum(encoded)

    task = queue.task(task)
    monkeypatch.setattr(json.JSONEncoder, "encode", count)
    assert characters(80) < 2.2 * characters(40)
