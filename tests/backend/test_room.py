"""Django's tasks wait for room in a backlog."""

import pytest

from tests.backend import tasks
from tests.backend.helpers import on, work
from tests.races.waiting import until
from vtrr_django import tenant


@pytest.mark.stores("sqlite")
def test_a_task_waits_for_room_without_using_an_attempt(make_queue, settings):
    settings.TASKS = {"default": tasks.FAIR | {"QUEUES": []}}
    queue = make_queue(PARTITION_BACKLOG=5, RETRY=None)
    with tenant("a"):
        results = [on(queue, tasks.unpack).enqueue(queue.name) for _ in range(2)]
    until(lambda: work(queue, *results) and all(one.is_finished for one in results), "the tasks")
    assert [(one.status, one.attempts, one.errors) for one in results] == [
        ("SUCCESSFUL", 1, [])
    ] * 2
    assert len(tasks.calls) == 8
