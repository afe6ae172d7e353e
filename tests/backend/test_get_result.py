"""Which results can be read."""

import uuid

import pytest

from tests.backend import tasks
from tests.backend.helpers import get_result, on, work
from tests.backend.tasks import framework
from vtrr_django import get_queue
from vtrr_django.models import JobResult

sqlite = pytest.mark.stores("sqlite")


def test_unknown_and_malformed_ids(queue):
    [other] = queue.put_all([{"task": "not a Django task"}])
    for result_id in (other, str(uuid.uuid4()), "123", 123, "", "x" * 500, "a\0b", "ü %s", None):
        with pytest.raises(framework.exceptions.TaskResultDoesNotExist):
            get_result(result_id)


@sqlite
def test_an_id_can_be_a_uuid_but_must_match_the_task(queue):
    result = on(queue, tasks.echo).enqueue()
    assert get_result(uuid.UUID(result.id)) == result
    with pytest.raises(framework.exceptions.TaskResultMismatch):
        tasks.describe.get_result(result.id)


@sqlite
def test_cancelled_discarded_and_expired_jobs_have_no_result(queue):
    cancelled, expired = (on(queue, tasks.echo).enqueue() for _ in range(2))
    discarded = on(queue, tasks.misbehave).enqueue("raise")
    queue.cancel(cancelled.id)
    work(queue)
    queue.discard(discarded.id)
    JobResult.objects.update(completed_at="2020-01-01T00:00Z")
    for result in (cancelled, discarded, expired):
        with pytest.raises(framework.exceptions.TaskResultDoesNotExist):
            result.refresh()


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_results_of_a_removed_queue_stay_readable(store, queue, settings):
    task = on(queue, tasks.echo)
    result = task.enqueue(1)
    work(queue, result)
    settings.TASKS = {"default": tasks.FAIR | {"QUEUES": ["default"]}}
    assert get_result(result.id) == result
    with pytest.raises(framework.InvalidTask):
        task.enqueue()
    settings.VTRR = {"QUEUES": {"default": {"DATABASE": store.history_alias}}}
    assert get_result(result.id) == result


@sqlite
def test_a_copy_is_found_in_any_queue(store, settings):
    settings.VTRR = {"QUEUES": {"default": {}, "second": {"RETRY": None}}}
    queue = get_queue("second")
    failed = on(queue, tasks.misbehave).enqueue("raise")
    work(queue)
    [copy] = queue.copy(failed.id)
    assert (get_result(copy).status, get_result(copy).task) == ("READY", failed.task)


class ReplicaRouter:
    def db_for_read(self, model, **hints):
        return "replica"  # Using it would raise ConnectionDoesNotExist.


@pytest.mark.stores("sqlite", "redis")
def test_results_are_not_read_from_a_replica(queue, settings):
    result = on(queue, tasks.echo).enqueue()
    work(queue)
    settings.DATABASE_ROUTERS = [ReplicaRouter()]
    result.refresh()
    settings.DATABASE_ROUTERS = []
    assert result.status == "SUCCESSFUL"
