"""The ``bind``, ``name`` and ``aliases`` options, ``using()`` and ``current_job()``."""

import asyncio
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction

from tests.errors import invalid
from tests.races.roles import Note
from vtrr_django import current_job, tenant
from vtrr_django.testing import assert_enqueued
from vtrr_django.worker import TaskContext

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


def results(queue, *ids):
    queue.worker().run_burst()
    return [queue.find(job_id).result for job_id in ids]


def test_an_unbound_task_receives_only_its_arguments(queue):
    @queue.task(bind=False, store_result=True)
    def remind(order_id, language="en"):
        return [order_id, language]

    @queue.task(bind=False, store_result=True)
    async def ping():
        return "pong"

    ids = remind.enqueue(41, partition_key="a"), ping.enqueue(partition_key="a")
    assert_enqueued(remind, order_id=41, language="en")
    assert results(queue, *ids) == [[41, "en"], "pong"]
    assert remind(7, "de") == [7, "de"]
    with invalid("args") as caught:
        remind.enqueue(partition_key="a")
    assert "self" not in caught.value.problem


def test_a_first_parameter_that_does_not_look_like_self_is_refused(queue):
    def remind(order_id, language="en"): ...

    for function in (remind, partial(remind, language="de")):
        with pytest.raises(TypeError, match=r"'order_id'.*bind=False"):
            queue.task(function, name="remind")
    assert not queue.runnables

    def annotated(job: TaskContext): ...

    queue.task(remind, bind=True)
    for index, function in enumerate([annotated, lambda _: 1, lambda task: 1, lambda *args: 1]):
        queue.task(function, name=f"quiet.{index}")
    with pytest.raises(TypeError, match=r"self.*bind=False"):
        queue.task(lambda: None)


def test_a_partial_needs_a_name(queue):
    def remind(self, language): ...

    for decorator in (queue.task, queue.handler):
        with pytest.raises(TypeError, match=r"partial.*has no name"):
            decorator(partial(remind, language="de"))
    assert queue.task(partial(remind, language="de"), name="remind").name == "remind"


def test_jobs_of_a_former_name_run_and_new_jobs_get_the_current_one(queue):
    @queue.task(name="docs.process", aliases=["docs.tasks.old"], store_result=True)
    def process(self):
        return [self.name, current_job().task_name]

    @queue.handler(aliases="Memo", store_result=True)
    def handle(message: Note):
        return message.number

    old = queue.put_all([{"task": "docs.tasks.old"}, {"task": "Memo", "kwargs": {"number": 7}}])
    new = process.enqueue(partition_key="a")
    assert_enqueued(process, times=2)
    assert results(queue, *old, new) == [
        ["docs.process", "docs.tasks.old"],
        7,
        ["docs.process", "docs.process"],
    ]
    assert list(queue.runnables) == ["docs.process", "Note"]


def test_invalid_names_register_nothing(queue):
    queue.task(lambda self: None, name="a", aliases=["b"])
    for options in ({"name": "b"}, {"name": "c", "aliases": ["d", "a"]}, {"aliases": "b"}):
        with pytest.raises(ValueError, match="already registered"):
            queue.task(lambda self: None, **options)
    with invalid("name"):
        queue.task(name="")
    with invalid("aliases[1]"):
        queue.task(aliases=["e", None])

    def handle(message: Note): ...

    with pytest.raises(TypeError, match="message_name"):
        queue.handler(handle, name="x")
    assert [name for name in "abcd" if queue.resolve(name)] == ["a", "b"]


def test_using_keeps_options_and_arguments_apart(queue):
    task = queue.task(lambda *args, **kwargs: kwargs, bind=False)
    clashing = dict.fromkeys(("id", "priority", "partition_key", "kwargs", "expires", "self"), "x")
    urgent = task.using(partition_key=7, priority=5)

    assert urgent.using(id="one", priority=9, weight=2).enqueue(1, **clashing) == "one"
    async_to_sync(partial(urgent.aenqueue, **clashing))(2)
    task.enqueue(3, partition_key=7, expires="x")  # As in the releases, this is an argument.

    assert_enqueued(urgent, 2, id="x", kwargs={"partition_key": "x"})
    assert_enqueued(urgent, 1, times=0)
    assert_enqueued(task, 3, expires="x")
    assert [(j.args, j.kwargs, j.priority, j.weight, j.options) for j in queue.lease(3)] == [
        ([1], clashing, 9, 2, None),
        ([2], clashing, 5, 1, None),
        ([3], {"expires": "x"}, 0, 1, None),
    ]


def test_using_applies_to_many_jobs_of_the_current_tenant(queue):
    heavy = queue.task(lambda self: None).using(weight=3)
    with tenant("acme"):
        heavy.queue([{}, {"weight": 1}])
        async_to_sync(heavy.aqueue)({} for _ in range(1))
    found = [(job.partition_key, job.weight) for job in queue.lease(3)]
    assert found == [("acme", 3), ("acme", 1), ("acme", 3)]


@pytest.mark.stores("redis")
def test_using_passes_on_commit(queue):
    task = queue.task(lambda self: None).using(partition_key="a")
    with transaction.atomic():
        later, now = task.enqueue(), task.using(on_commit=False).enqueue()
        assert (queue.job(later), queue.job(now).id) == (None, now)


def test_mistakes_with_using_are_explained(queue):
    task = queue.task(lambda self: None)
    with pytest.raises(TypeError, match="delay= instead of Celery's countdown="):
        task.using(countdown=5)
    with pytest.raises(TypeError, match=r"no tenant.*using\(\)"):
        task.using(priority=1).enqueue()
    with invalid("args") as caught:
        task.enqueue(partition_key="a", expires=5)
    assert "using(expires=" in caught.value.problem
    with pytest.raises(AttributeError, match=r"self\.retry"):
        task.retry()


def test_current_job_reaches_coroutines_and_their_threads(queue):
    @queue.task(bind=False, store_result=True)
    async def nested():
        jobs = [await sync_to_async(current_job)(), await asyncio.to_thread(current_job)]
        return [job.id for job in jobs]

    job_id = nested.enqueue(partition_key="a")
    assert results(queue, job_id) == [[job_id, job_id]]
    assert current_job() is None
