"""``--task`` selects the queues if ``--queue`` is omitted."""

from unittest import mock

import pytest
from django.core.management import CommandError

from tests.backend import tasks as django_tasks
from tests.backend.helpers import on
from tests.by_task.conftest import Shop
from tests.contract.jobs import put
from tests.management.manage import call
from vtrr_django import StoreUnavailable
from vtrr_django.management.commands._tasks import select_task_queues

pytestmark = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])

NAME = "billing.tasks.send_invoice"


@pytest.fixture
def queues(make_queues):
    return make_queues({}, {}, {})


def declare(queue, name):
    return queue.task(name=name)(lambda self: None)


def paused(queues):
    return [queue.paused_tasks() for queue in queues]


def selected(*tasks, queue=None):
    return select_task_queues({"queue": queue, "task": list(tasks)})


def break_store(queue):
    return mock.patch.object(queue.engine, "task_pauses", side_effect=StoreUnavailable("outage"))


def test_a_task_of_two_queues_is_paused_resumed_and_purged_in_both(queues):
    for queue in queues[1:]:
        shop = Shop(queue)
        shop.invoices([1])
        shop.thumbnails([2])
    with break_store(queues[0]):
        call("vtrr_pause", "--task=send_invoice")
    assert paused(queues) == [[], [NAME], [NAME]]
    with break_store(queues[0]):
        call("vtrr_resume", "--task=invoice")
        call("vtrr_purge", "--task=send_invoice", "--no-input")
        assert selected("send_invoice") == queues[1:]
    assert (paused(queues), [one.depth().ready for one in queues]) == ([[], [], []], [0, 1, 1])


def test_each_task_has_its_own_queue(queues):
    declare(queues[0], "a.read")
    declare(queues[2], "b.merge")
    call("vtrr_pause", "--task=read", "--task=merge")
    assert paused(queues) == [["a.read"], [], ["b.merge"]]
    assert selected("merge", "read") == [queues[0], queues[2]]
    assert selected("merge", queue=queues[1].name) == [queues[1]]


@pytest.mark.parametrize(
    ("task", "message"),
    [
        ("send", "matches several tasks. Use one of these: a.send, b.send."),
        ("mrege", "Did you mean 'b.merge'"),
        ("", "--task"),
    ],
)
def test_a_wrong_name_changes_nothing(queues, task, message):
    for queue, name in zip(queues, ("a.send", "b.send", "b.merge"), strict=True):
        declare(queue, name)
    with pytest.raises(CommandError, match=message):
        call("vtrr_pause", "--task=merge", f"--task={task}")
    assert paused(queues) == [[], [], []]


def test_a_full_name_is_not_a_short_one(queues):
    declare(queues[0], "a.send")
    declare(queues[1], "send")
    assert selected("send") == [queues[1]]


def test_without_a_task_the_queue_is_still_required(queues):
    with pytest.raises(CommandError, match="--queue is required"):
        selected()


def test_a_removed_task_is_found_by_its_waiting_or_failed_jobs(queues):
    for queue in queues[1:]:
        put(queue.engine, "a", task_name="old.scan")
    queues[2].fail(queues[2].lease(1)[0], "broken")
    assert selected("scan") == queues[1:]

    with break_store(queues[0]):
        assert selected("scan") == queues
        with pytest.raises(CommandError, match=f"Queue {queues[0].name}: outage"):
            call("vtrr_purge", "--task=scan", "--no-input")
        with pytest.raises(CommandError, match=r"(?s)has no task 'other'.*outage"):
            selected("other")
    assert queues[1].depth().ready == 0


def test_a_django_task_is_also_found_in_the_queues_that_it_was_sent_to(
    queues, settings, monkeypatch
):
    settings.TASKS = {"default": django_tasks.FAIR | {"QUEUES": []}}
    echo = on(queues[0], django_tasks.echo)
    monkeypatch.setattr("tests.app.tasks.echo", echo, raising=False)
    on(queues[2], echo).enqueue()
    call("vtrr_pause", "--task=echo")
    assert paused(queues) == [[echo.module_path], [], [echo.module_path]]
