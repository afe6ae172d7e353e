"""Warnings and errors for common mistakes when enqueuing. Unexpected warnings fail a test."""

import linecache

import pytest
from asgiref.sync import async_to_sync

from vtrr_django import ValidationError

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def bill(queue):
    @queue.task
    def bill(self, id=None, *rest, priority=5): ...

    return bill


def test_an_option_that_shadows_a_parameter_warns_once_at_the_call(queue, bill):
    async def enqueue_async():
        await bill.aenqueue(id="d", partition_key="a")
        await bill.aqueue("a", [{"id": "e"}])

    def enqueue():
        bill.enqueue(id="a", partition_key="a")
        bill.queue("a", [{"id": "b"}, {"id": "c"}])
        async_to_sync(enqueue_async)()

    with pytest.warns(UserWarning, match=r'kwargs=\{"id": \.\.\.\}') as caught:
        enqueue()
    calls = [linecache.getline(one.filename, one.lineno).split("(")[0].strip() for one in caught]
    assert calls == ["bill.enqueue", "bill.queue", "await bill.aenqueue", "await bill.aqueue"]
    assert [(job.id, job.kwargs) for job in queue.lease(5)] == [(one, {}) for one in "abcde"]


def test_passing_the_options_default_value_also_warns(bill):
    with pytest.warns(UserWarning, match="parameter 'priority'"):
        bill.enqueue(1, 2, 3, priority=0, partition_key="a")


def test_there_is_no_warning_without_the_option_or_with_a_value(queue, bill):
    bill.enqueue(partition_key="a")
    bill.enqueue(7, id="a", partition_key="a")
    bill.enqueue(id="b", kwargs={"id": None, "priority": "high"}, partition_key="a")
    assert queue.depth().ready == 3
    assert queue.find("b").kwargs == {"id": None, "priority": "high"}


def test_a_required_parameter_that_is_shadowed_is_an_error(queue):
    with pytest.raises(ValidationError, match=r'kwargs=\{"weight": \.\.\.\}'):
        queue.task(lambda self, weight: None).enqueue(weight=7, partition_key="a")


def test_celerys_methods_point_to_enqueue(bill):
    for name in ("delay", "apply_async", "delay_on_commit"):
        with pytest.raises(AttributeError, match=r"\.enqueue\(.*delay="):
            getattr(bill, name)
    assert not hasattr(bill, "other")


@pytest.mark.parametrize(("theirs", "ours"), [("countdown", "delay="), ("eta", "scheduled_at=")])
def test_celerys_options_point_to_ours(bill, theirs, ours):
    with pytest.raises(TypeError, match=f"partition_key.*{ours}"):
        bill.enqueue(**{theirs: 60})
    with pytest.raises(ValidationError, match=ours):
        bill.enqueue(partition_key="a", **{theirs: 60})
    with pytest.raises(ValidationError, match=ours):
        bill.queue("a", [{theirs: 60}])


def test_a_task_can_have_a_parameter_named_countdown(queue):
    launch = queue.task(lambda self, rocket, countdown: None)
    launch.enqueue("Ariane", countdown=10, partition_key="a")
    assert queue.lease()[0].kwargs == {"countdown": 10}
    with pytest.raises(ValidationError, match="rocket") as caught:
        launch.enqueue(countdown=10, partition_key="a")
    assert "Celery" not in str(caught.value)
