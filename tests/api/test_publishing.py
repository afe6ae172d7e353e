"""Jobs that come in over HTTP."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.utils import timezone

from tests.api.api_client import Api
from vtrr_django import Queue

pytestmark = pytest.mark.stores("sqlite")


def test_omitted_fields_get_their_defaults(api, queue):
    before = timezone.now() - timedelta(minutes=1)
    found = api.post("jobs", {"task": "t", "args": None, "delay": None, "msg_id": None})
    [leased] = queue.lease()
    assert found.told == (201, {"ids": [leased.id]})
    assert (leased.args, leased.kwargs, leased.partition_key) == ([], {}, "")
    assert (leased.weight, leased.priority, leased.msg_id, leased.parent_id) == (1, 0, None, None)
    assert leased.enqueued_at > before


def test_a_queue_of_make_fair_refuses_jobs(api, queue, hold_for):
    hold_for(queue)
    found = api.post("jobs", {"task": "t"})
    assert (found.status, found.body["path"]) == (400, "queue")
    assert queue.depth().ready == 0


def test_the_largest_batch_returns_its_ids_in_order(api, queue):
    ids = api.publish(*({"task": f"t{n}", "partition_key": f"p{n % 5}"} for n in range(500)))
    tasks = {job.id: job.task_name for job in queue.jobs(limit=500).jobs}
    assert [tasks[job_id] for job_id in ids] == [f"t{n}" for n in range(500)]


@pytest.mark.parametrize(
    ("wrong", "path"),
    [
        ({"weight": 0}, "jobs[2].weight"),
        ({"kwargs": {"a": [1, "\x00"]}}, "jobs[2].kwargs.a[1]"),
        ({"delay": 1, "scheduled_at": "2030-01-01T00:00:00Z"}, "jobs[2].delay"),
        ({"wieght": 2}, "jobs[2].wieght"),
    ],
)
def test_all_or_none(api, queue, wrong, path):
    good = {"task": "t"}
    found = api.post("jobs", {"jobs": [good, good, {**good, **wrong}, good]})
    assert found.status == 400
    assert found.body["path"] == path
    assert path in found.body["error"]
    assert queue.depth().ready == queue.depth().scheduled == 0


def test_a_misspelt_field_is_named_with_the_right_one(api):
    found = api.post("jobs", {"task": "t", "wieght": 2})
    assert found.status == 400
    assert "weight" in found.body["error"]
    found = api.post("jobs", {"jobs": [{"task": "t"}], "task": "t"})
    assert (found.status, found.body["path"]) == (400, "task")


def test_a_job_can_be_scheduled_by_unix_time(api, queue):
    at = datetime(2100, 1, 1, tzinfo=UTC)
    [job_id] = api.publish({"scheduled_at": at.timestamp()})
    assert queue.job(job_id).ready_at == at


# -- queues that Celery runs --------------------------------------------------------


class Told:
    """Stands for Celery: notes what it is told."""

    def __init__(self, queue: Queue) -> None:
        self.calls: list[tuple[str, float]] = []

    def attach(self) -> None:
        pass

    def dispatch(self, count: int) -> int:
        self.calls.append(("dispatch", count))
        return count

    def dispatch_waiting(self) -> int:
        self.calls.append(("dispatch_waiting", 0))
        return 0

    def wake(self, delay: float) -> None:
        self.calls.append(("wake", delay))


@pytest.fixture
def celery_queue(make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.domain.integrations.celery_dispatcher", Told)
    return make_queue(CELERY_QUEUE="somewhere", RECLAIM_INTERVAL=3600)


def test_celery_is_triggered_as_by_any_enqueue(celery_queue):
    @celery_queue.task
    def ship(self: Any) -> None: ...

    api, told = Api(celery_queue.name), celery_queue.dispatcher
    assert isinstance(told, Told)
    api.get("minutes")  # looks after the queue, as the first request does
    told.calls.clear()
    api.publish({}, {"delay": 30}, {}, task=ship.name)
    assert told.calls == [("dispatch", 2), ("wake", 30)]
    told.calls.clear()
    first, second = api.claim(2)
    outcomes = [
        {"kind": "ack", "id": first["id"], "token": first["token"]},
        {"kind": "retry", "id": second["id"], "token": second["token"], "delay": 20},
    ]
    claim = {"worker_id": "w"}
    assert api.post("finish", {"outcomes": outcomes, "claim": claim}).body["done"] == [True, True]
    # What the ends made room for may be Celery's to run.
    assert told.calls == [("dispatch", 2), ("wake", 20)]


def test_celery_accepts_aliases_and_tasks_that_were_not_imported_yet(celery_queue, monkeypatch):
    @celery_queue.task(aliases=["send"])
    def ship(self: Any) -> None: ...

    def pack(self): ...

    monkeypatch.setattr(
        "vtrr_django.api.queue_actions.load_tasks",
        lambda: celery_queue.task(name="pack")(pack),
    )
    jobs = [{"task": name} for name in (ship.name, "send", "pack", "another")]
    found = Api(celery_queue.name).post("jobs", {"jobs": jobs})
    assert (found.status, found.body["path"]) == (400, "jobs[3].task")
    assert celery_queue.depth().ready == 0


def test_an_unregistered_celery_task_is_refused(celery_queue):
    """Its triggers name the task: without it they cannot be sent, and no job would run."""
    celery_queue.task(name="shop.ship")(lambda self: None)
    found = Api(celery_queue.name).post("jobs", {"task": "ship"})
    assert (found.status, found.body["path"]) == (400, "task")
    assert found.body["error"].endswith("Did you mean 'shop.ship'?")
    assert celery_queue.depth().ready == 0


def test_integer_keys_and_ids_are_used_as_their_text(api, queue):
    body = {"task": "t", "id": 1, "partition_key": 0, "msg_id": 3, "parent_id": 4}
    assert api.post("jobs", body).told == (201, {"ids": ["1"]})
    for given in (1, " 1 "):
        [job] = queue.lease()
        assert (job.partition_key, job.msg_id, job.parent_id) == ("0", "3", "4")
        queue.fail(job, "broken")
        assert api.post("requeue", {"ids": [given]}).body["ids"] == ["1"]


@pytest.mark.stores("sqlite")
def test_expiry_and_types_are_validated_and_returned_with_a_claim(api):
    for fields, path in [
        ({"expires": 0}, "expires"),
        ({"expires": "2030-01-01"}, "expires"),
        ({"args": ["soon"], "options": {"types": {"args": {"0": "date"}}}}, "args[0]"),
        ({"options": {"types": "date"}}, "types"),
        ({"options": {"context": {"value": []}}}, "options.context.value"),
        ({"options": {"types": []}}, "options.types"),
    ]:
        answer = api.post("jobs", {"task": "t", **fields})
        assert (answer.status, answer.body["path"]) == (400, path)
    api.publish({"expires": 60}, {"expires": "2100-01-01T01:00:00+01:00"}, {})
    assert [job["options"] for job in api.claim(3)] == [
        {"expires": 60},
        {"expires": "2100-01-01T00:00:00+00:00"},
        None,
    ]
