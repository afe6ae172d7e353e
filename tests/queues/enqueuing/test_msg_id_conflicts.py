"""A job is dropped with a warning if its tenant has used the msg_id for another task."""

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from vtrr_django.queues.enqueuing import enqueue as pipeline
from vtrr_django.tasks.validation import new_jobs


@pytest.fixture
def warnings(caplog):
    return lambda: [record for record in caplog.records if record.name == "vtrr_django.queue"]


def item(task="a", msg_id="42", **more):
    return {"task": task, "partition_key": "acme", "msg_id": msg_id, **more}


@pytest.mark.parametrize("state", ["waiting", "failed", "archived"])
def test_only_another_task_is_reported(make_queue, warnings, state):
    queue = make_queue()
    ids = queue.put_all([item()])
    if state != "waiting":
        queue.fail(queue.lease()[0], "On Redis, it is now in the outbox.")
    if state == "archived":
        queue.archive()
    assert queue.put_all([item(args=["other arguments"])]) == ids
    assert warnings() == []

    found = queue.put_all([item(task="b")])
    assert found == ids
    assert {type(job_id) for job_id in found} == {str}
    [warning] = warnings()
    assert (warning.levelname, warning.partition_key, warning.task_name) == ("WARNING", "acme", "b")
    for name in ("msg_id '42'", "task a", "task b", ids[0]):
        assert name in warning.getMessage()


@pytest.mark.stores("sqlite", "redis")
def test_a_bulk_call_logs_once_without_a_query_for_each_job(make_queue, warnings):
    queue, keys = make_queue(), range(1000)
    ids = queue.put_all([item(msg_id=key) for key in keys])
    with CaptureQueriesContext(connections["default"]) as queries:
        assert queue.put_all([item(task="b", msg_id=key) for key in keys]) == ids
    assert len(queries) < 20
    [warning] = warnings()
    assert "1,000" in warning.getMessage()


@pytest.mark.stores("sqlite", "redis")
def test_a_conflict_within_one_call(make_queue, warnings):
    assert len(set(make_queue().put_all([item(), item(), item(task="b")]))) == 1
    assert [warning.task_name for warning in warnings()] == ["b"]


@pytest.mark.stores("redis", "postgres")
@pytest.mark.parametrize("commit", [True, False])
def test_a_conflict_after_the_commit(make_queue, warnings, commit):
    queue = make_queue()
    stored = queue.put_all([item(msg_id="stored")])
    with transaction.atomic():
        pending = queue.put_all([item()])
        found = queue.put_all([item(task="b"), item(task="b", msg_id="stored")])
        transaction.set_rollback(not commit)
    assert found == pending + stored
    assert {type(job_id) for job_id in found} == {str}
    assert len(warnings()) == commit


@pytest.mark.stores("sqlite", "redis")
def test_a_conflict_with_rerun_finished_ids(make_queue, warnings):
    queue = make_queue(RERUN_FINISHED_IDS=True)
    queue.put_all([item(id="j")])
    queue.ack(queue.lease()[0])
    assert queue.put_all([item(task="b", id="j")]) == ["j"]
    celery_message = new_jobs([item(task="c")], max_bytes=100)
    assert pipeline.store(queue, celery_message, on_commit=False, exempt=pipeline.Exempt.RERUN) == [
        "j"
    ]
    assert [warning.task_name for warning in warnings()] == ["b", "c"]
