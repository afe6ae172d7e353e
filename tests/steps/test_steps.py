"""``step()``, and what it has in common with ``iterate()``."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

import pytest
from django.db import transaction

from tests.contract.stores import every_store
from tests.queues.enqueuing.roles import query
from tests.races.roles import Note
from tests.races.waiting import until
from tests.steps.helpers import enqueue, fails, run, working
from vtrr_django import Discard, StoreUnavailable, ValidationError, current_job
from vtrr_django.models import QueueTotals
from vtrr_django.queues.leasing.step_rows import StepRows
from vtrr_django.steps import records
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


@every_store
def test_a_step_runs_once_and_has_the_same_value_on_every_attempt(store, queue):
    value = {"id": uuid4(), "at": datetime.now(UTC), "sums": (Decimal("1.10"), None), "é": "💸"}
    calls, seen, fail = [], [], fails(2)

    def pay(name, *, function):
        calls.append((name, function))
        return value

    def task(self):
        seen.append(result := self.step("pay", pay, "x", function="y"))
        seen.append(self.step("nothing", calls.append, None))
        result["id"] = str(result["id"])  # This must not change what was saved.
        fail()

    job = run(queue, task, interrupt=False)
    assert (job.status, job.delivery_count, calls) == ("completed", 2, [("x", "y"), None])
    assert seen == [value | {"id": str(value["id"]), "sums": [Decimal("1.10"), None]}, None] * 3


def test_a_yield_is_no_attempt_and_passes_except_exception(queue):
    starts = []

    def task(self):
        starts.append((self.request.retries, self.job.timeouts))
        for name in "ab":
            try:
                self.step(name, int)
            except Exception as error:  # noqa: BLE001
                starts.append(error)

    job_id = enqueue(queue, task, max_retries=0)
    summary = run_jobs(queue, interrupt=True, max_jobs=1)
    assert (summary.succeeded, summary.released, summary.jobs) == (1, 2, 1)
    assert (starts, queue.find(job_id).earlier_attempts) == ([(0, 0)] * 3, ())


def test_a_job_that_swallows_a_yield_loses_no_work(queue):
    done = []

    def task(self):
        with suppress(BaseException):
            for number in self.iterate("numbers", range(2)):
                for name in "ab":
                    with suppress(BaseException):
                        self.step(name, done.append, f"{number}{name}")

    assert (run(queue, task).status, done) == ("completed", ["0a", "0b", "1a", "1b"])


def test_a_step_that_raised_can_be_tried_again(queue):
    fail = fails()

    def task(self):
        while True:
            with suppress(OSError):
                return self.step("call", lambda: fail() or "5")

    assert run(queue, task).result == "5"


async def blocking(self):
    self.step("x", int)


async def fetch():
    return 1


@pytest.mark.parametrize(
    ("task", "problem"),
    [
        (lambda self: [self.step("x", int) for _ in "ab"], "step 'x': This name has already been"),
        (
            lambda self: self.step("x", lambda: [{1}]),
            "step 'x'[0]: Cannot store a set as JSON. Return a list",
        ),
        (lambda self: self.step("x", 5), "Pass a function"),
        (lambda self: self.step("x", fetch), "Use await astep()"),
        (blocking, "must use astep()"),
        (lambda self: self.step("", int), "name: "),
        (lambda self: self.step("x", str, "é" * 600), "exceed MAX_RESULT_BYTES (1,000 bytes)"),
        (lambda self: [self.step(f"{n}", str, "x" * 99) for n in range(20)], "MAX_RESULT_BYTES"),
    ],
)
def test_a_mistake_fails_the_job_without_a_retry(make_queue, task, problem):
    job = run(make_queue(MAX_RESULT_BYTES=1000), task)
    assert (job.status, job.delivery_count) == ("failed", 0)
    assert problem in job.reason


@pytest.mark.parametrize("handler", ["fallback", "again", "retry", "ignore"])
def test_a_job_that_catches_such_an_error_still_fails(queue, handler):
    paid = []

    def task(self):
        while True:
            try:
                return self.step("card", lambda: paid.append("card") or object())
            except ValueError:
                if handler == "fallback":
                    return self.step("invoice", paid.append, "invoice")
                if handler == "retry":
                    self.retry(countdown=0)
                if handler == "ignore":
                    return None

    job = run(queue, task, interrupt=False)
    assert (job.status, job.delivery_count, paid) == ("failed", 0, ["card"])
    assert "step 'card': Cannot store an object" in job.reason


def test_a_job_that_catches_the_error_for_changed_items_still_fails(queue):
    items = ["a", "b", "c"]

    def task(self):
        with suppress(ValueError):
            for item in self.iterate("items", items[:]):
                items.remove(item)

    assert "had 3 items and now has 2" in run(queue, task).reason


def test_a_job_can_catch_a_validation_error_of_its_own_code(queue):
    member = queue.task(name="member")(lambda self, value: None)

    def task(self):
        with suppress(ValidationError):
            self.step("enqueue", member.enqueue, object())
        try:
            for _ in self.iterate("items", "a"):
                member.enqueue(object())
        except ValidationError:
            self.step("log", int)
        return self.step("next", int, "1")

    assert run(queue, task).result == 1


def test_a_name_cannot_change_its_kind(queue):
    def task(self):
        return self.step("x", int) if self.job.options is None else self.iterate("x", [1])

    assert "This name was saved by step()" in run(queue, task).reason


def test_a_step_is_never_interrupted(queue):
    done = []

    def whole(job):
        done.append("start")
        for number in job.iterate("numbers", range(2)):
            done.append(job.step("inner", str, number))

    job = run(queue, lambda self: self.step("whole", whole, self))
    assert (job.status, done) == ("completed", ["start", "0", "1"])


def test_concurrent_async_steps_are_not_cancelled_by_a_yield(queue):
    started = []

    async def call(number):
        started.append(number)
        await asyncio.sleep(0.02 * number)
        return number

    async def task(self):
        async with asyncio.TaskGroup() as group:
            calls = [group.create_task(self.astep(f"{n}", call, n)) for n in range(1, 4)]
        count = await self.astep("sync", QueueTotals.objects.filter(queue="none").count)
        return (
            [one.result() for one in calls],
            count,
            await self.astep("later", lambda: asyncio.sleep(0, 1)),
        )

    assert (run(queue, task).result, started) == ([[1, 2, 3], 0, 1], [1, 2, 3])


def test_a_jobs_own_threads_share_its_steps(queue):
    calls, fail = [], fails()

    def task(self):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda n: self.job.step(f"{n}", calls.append, n), range(20)))
        fail()

    job_id = enqueue(queue, task)
    with working(queue):
        until(lambda: queue.find(job_id).status == "completed", "the job")
    assert sorted(calls) == list(range(20))


def test_a_direct_call_only_does_the_work(queue, django_assert_num_queries):
    def work(self):
        letters, numbers = self.step("x", tuple, "ab"), self.state("numbers", [])
        for number in self.iterate("y", range(2)):
            numbers.append(number)
        return letters, numbers

    @queue.handler
    def handler(message: Note):
        return work(current_job(always=True))

    with django_assert_num_queries(0):
        assert queue.task(work)() == handler(Note()) == (["a", "b"], [0, 1])
    queue.publish(Note(), partition_key="a")
    assert run_jobs(queue, interrupt=True).released == 3


@pytest.mark.parametrize("block", ["transaction", "batch"])
def test_work_that_is_rolled_back_runs_again(queue, block):
    fail, blocks = fails(), []
    member = queue.task(name="member")(lambda self, name: write(name))

    def write(name):
        QueueTotals.objects.create(queue=f"written {name}")

    def task(self):
        self.step("before", int)
        add = write if block == "transaction" else lambda name: member.enqueue(name) and None
        with transaction.atomic() if block == "transaction" else queue.batch():
            blocks.append(self.request.retries)
            self.step("one", add, "step")
            for name in self.iterate("names", "ab"):
                add(name)
            fail()
        self.step("after", int)

    assert run(queue, task).status == "completed"
    written = QueueTotals.objects.filter(queue__startswith="written").order_by("queue")
    assert [row.queue for row in written] == ["written a", "written b", "written step"]
    assert blocks[:2] == [0, 1]  # It yielded only outside the block.


def test_a_transaction_inside_an_item_is_kept_when_the_next_one_fails(queue):
    fail = fails()

    def task(self):
        for name in self.iterate("names", "ab"):
            with transaction.atomic():
                self.step("write", lambda name=name: QueueTotals.objects.create(queue=name).queue)
                if name == "b":
                    fail()

    job_id = enqueue(queue, task)
    with working(queue):  # SQLite would block a save during the transaction.
        until(lambda: queue.find(job_id).finished_at, "the job")
    assert queue.find(job_id).status == "completed"
    assert QueueTotals.objects.filter(queue__in="ab").count() == 2


@pytest.mark.parametrize("cause", ["atomic", "scope", None])
def test_a_job_that_is_one_transaction_has_no_steps(queue, settings, cause):
    def scope(key):
        return transaction.atomic() if cause == "scope" else nullcontext()

    settings.VTRR = settings.VTRR | {"TENANT_SCOPE": scope}
    job = run(queue, lambda self: self.step("x", int), atomic=cause == "atomic")
    assert ("The whole job runs in one transaction" in job.reason) == bool(cause)


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("runner", ["worker", "run_jobs"])
def test_a_tenants_role_needs_no_access_to_the_steps(store, queue, settings, runner, request):
    role = f"tenant_{uuid4().hex[:8]}"
    query(f"CREATE ROLE {role}")
    request.addfinalizer(lambda: query(f"DROP ROLE {role}"))
    settings.VTRR = settings.VTRR | {"TENANT_SCOPE": "tests.queues.enqueuing.roles.set_role"}
    fail = fails()

    def task(self):
        users = [self.step("who", query, "SELECT current_user"), query("SELECT current_user")]
        fail()
        return users

    job_id = enqueue(queue, task, role)
    queue.worker().run_burst() if runner == "worker" else run_jobs(queue)
    assert queue.find(job_id).result == [[[role]]] * 2


@pytest.mark.extended
def test_a_step_waits_for_the_database_instead_of_running_again(queue, monkeypatch):
    calls, outage, save = [], fails(3, StoreUnavailable), StepRows.save
    monkeypatch.setattr(StepRows, "save", lambda *args: outage() or save(*args))

    def task(self):
        self.step("pay", calls.append, 1)
        raise Discard

    job_id = enqueue(queue, task)
    for _ in range(2):
        queue.worker().run_burst()
        assert (queue.find(job_id).reason, calls) == ("discarded by the job", [1])
        queue.requeue(job_id)


def test_the_steps_of_an_item_share_the_size_limit_until_it_ends(make_queue):
    def task(self):
        for count in self.iterate("items", [8, 8, 20]):
            for number in range(count):
                self.step(f"{count} {number}", str, "x" * 99)

    job = run(make_queue(MAX_RESULT_BYTES=1020), task)
    assert "step '20 9': The job's saved steps would exceed" in job.reason


def test_a_step_does_not_measure_the_earlier_steps_of_its_item(queue, monkeypatch):
    measured, size_of = [], records.size_of
    monkeypatch.setattr(records, "size_of", lambda inner: measured.extend(inner) or size_of(inner))

    def task(self):
        for _ in self.iterate("items", [1]):
            for number in range(20):
                self.step(f"{number}", int)

    assert run(queue, task, interrupt=False).status == "completed"
    assert measured == []
