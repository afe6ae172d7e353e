"""The requests that a remote queue sends."""

from __future__ import annotations

import asyncio
from datetime import datetime, timedelta
from typing import Any

import pytest

from tests.client.fakes import Mail, lost, no_thread, says, unsent
from tests.engine_calls import finish_and_lease
from tests.errors import invalid
from vtrr_django import exceptions
from vtrr_django.client import RemoteQueue
from vtrr_django.domain.job import Outcome, OutcomeKind, Renewal


def outcome(job: Any, kind: OutcomeKind = OutcomeKind.ACK) -> Outcome:
    return Outcome(kind=kind, job_id=job.id, token=job.token)


# -- coming in -------------------------------------------------------------------------


def test_a_lost_answer_makes_no_second_job(api, queue):
    api.faults.extend([lost, unsent, lost])
    job_id = queue.publish(Mail("a@b.c"))
    assert list(api.jobs) == [job_id]
    api.faults.append(lost)
    ids = queue.publish_many([Mail(str(number)) for number in range(3)])
    api.faults.append(lost)
    other = asyncio.run(queue.apublish(Mail("d@e.f"), partition_key="acme"))
    assert list(api.jobs) == [job_id, *ids, other]
    assert api.jobs[other]["partition_key"] == "acme"


def test_many_messages_have_common_and_own_options(api, queue):
    messages = [Mail("a"), (Mail("b"), {"partition_key": "globex", "msg_id": "b"})]
    ids = queue.publish_many(messages, partition_key="acme", weight=2)
    ids += asyncio.run(queue.apublish_many(iter(messages), partition_key="acme", weight=2))
    told = [(job["kwargs"]["to"], job["partition_key"], job["weight"]) for job in api.jobs.values()]
    assert told == [("a", "acme", 2), ("b", "globex", 2)] * 2
    assert list(api.jobs) == ids


def test_bulks_are_sent_in_bounded_requests(api, queue):
    ids = queue.publish_many([Mail("x")] * 1001)
    assert [len(one.body["jobs"]) for one in api.seen] == [500, 500, 1]
    assert list(api.jobs) == ids
    assert queue.publish_many([]) == []


@pytest.mark.parametrize(
    ("messages", "options", "path"),
    [
        ([Mail("a"), Mail(7)], {}, "messages[1].to"),
        ([Mail("a"), (Mail(7), {"weight": 2})], {}, "messages[1].to"),
        ([Mail("a"), "no message"], {}, "messages[1]"),
        ([Mail("a"), Mail], {}, "messages[1]"),
        (Mail("a"), {}, "messages"),
        ([Mail("a")], {"on_commit": True}, "on_commit"),
        ([Mail("a"), (Mail("b"), {"weight": 0})], {}, "messages[1].weight"),
        ([Mail("a"), (Mail("b"), {"wait": 0})], {}, "messages[1].wait"),
        ([Mail("a"), (Mail("b"), 5)], {}, "messages[1]"),
        ([Mail("a")], {"colour": "red"}, "colour"),
        ([Mail("a")], {"partition_key": "\n"}, "messages[0].partition_key"),
        ([Mail("a")], {"scheduled_at": datetime(2027, 1, 1)}, "messages[0].scheduled_at"),  # noqa: DTZ001
        ([Mail("a"), Mail("b\0")], {}, "messages[1].kwargs.to"),
    ],
)
def test_invalid_messages_are_refused_locally(api, messages, options, path):
    with pytest.raises(exceptions.ValidationError) as caught:
        api.queue().publish_many(messages, **options)
    assert caught.value.path == path
    assert not api.seen


def test_a_server_error_names_the_callers_argument(api, queue):
    too_large = says(400, {"error": "jobs[2].kwargs: too large", "path": "jobs[2].kwargs"})
    queue.publish_many([Mail("x")] * 3)
    for publish in (queue.publish_many, lambda these: asyncio.run(queue.apublish_many(these))):
        api.faults.extend([lambda answer: answer(), too_large])
        with pytest.raises(exceptions.ValidationError) as caught:
            publish([Mail("x")] * 505)
        assert (caught.value.path, caught.value.problem) == ("messages[502].kwargs", "too large")
    api.faults.append(says(400, {"error": "kwargs: too large", "path": "kwargs"}))
    with invalid("kwargs"):
        queue.publish(Mail("x"))


def test_tasks_are_enqueued_from_async_code_without_a_thread(api, queue, monkeypatch):
    monkeypatch.setattr("asgiref.sync.SyncToAsync.__call__", no_thread)

    @queue.task
    def resize(self: Any, key: str, *, width: int = 100, weight_of: str = "") -> None: ...

    async def enqueue() -> list[str]:
        api.faults.append(lost)
        one = await resize.aenqueue("k", width=5, partition_key="a", kwargs={"weight_of": "k"})
        return [one, *await resize.aqueue("a", [{"args": ["a"]}, {"kwargs": {"key": "b"}}])]

    assert asyncio.run(enqueue()) == list(api.jobs)
    sent = [job["kwargs"] for job in api.jobs.values()]
    assert sent == [{"width": 5, "weight_of": "k"}, {}, {"key": "b"}]


@pytest.mark.parametrize(
    ("wrong", "path"),
    [
        ({"partition_key": ""}, "partition_key"),
        ({"tasks": [{"args": []}]}, "tasks[0]"),
        ({"tasks": [{"args": ["a"]}, {"args": ["b"], "weight": 0}]}, "tasks[1].weight"),
        ({"tasks": [{"args": ["a"], "kwargs": {"width": {1: 2}}}]}, "tasks[0].kwargs.width"),
        ({"tasks": "a"}, "tasks"),
        ({"tasks": ["a"]}, "tasks[0]"),
        ({"tasks": [{"colour": "red"}]}, "tasks[0].colour"),
        ({"on_commit": True}, "on_commit"),
    ],
)
def test_a_wrong_call_of_a_task_is_refused(api, queue, wrong, path):
    @queue.task
    def resize(self: Any, key: str, *, width: Any = 100) -> None: ...

    arguments = {"partition_key": "acme", "tasks": [{"args": ["a"]}], **wrong}
    for call in (resize.queue, lambda **these: asyncio.run(resize.aqueue(**these))):
        with pytest.raises(exceptions.ValidationError) as caught:
            call(**arguments)
        assert caught.value.path == path
    assert not api.seen


# -- what a worker says ----------------------------------------------------------------


def test_many_outcomes_are_sent_in_bounded_requests(api, queue):
    queue.publish_many([Mail("a")] * 251)
    jobs = [job for _ in range(3) for job in queue.lease(100)]
    del api.seen[:]
    done, more = finish_and_lease(queue, [outcome(job) for job in jobs[:250]], 5, worker_id="w")
    assert done == [True] * 250
    assert not more
    assert [len(one.body["outcomes"]) for one in api.seen] == [100, 100, 50]
    assert [one.body["claim"] is None for one in api.seen] == [True, True, False]
    renewals = [Renewal(job_id=job.id, token=job.token) for job in jobs]
    assert queue.renew_many(renewals) == [False] * 250 + [True]
    assert api.renewals[-1]["worker_id"] == "w"


@pytest.mark.parametrize("n", [0, 1])
def test_a_workers_requests_are_not_retried_by_the_transport(api, queue, n):
    queue.publish(Mail("a"))
    [job] = queue.lease()
    del api.seen[:]
    for verb in (
        lambda: finish_and_lease(queue, [outcome(job)], n, worker_id="w"),
        lambda: finish_and_lease(queue, [], 1, worker_id="w"),
        lambda: queue.renew_many([Renewal(job_id=job.id, token=job.token)]),
    ):
        api.faults.append(unsent)
        with pytest.raises(exceptions.StoreUnavailable):
            verb()
    assert len(api.seen) == 3


def test_an_idle_claim_waits_at_the_server_and_the_client_longer(api):
    queue = api.queue(timeout=3)
    queue.publish_many([Mail("a")] * 2)
    queue.wait = 2.0
    _, jobs = finish_and_lease(queue, [], 1, worker_id="w")
    finish_and_lease(queue, [outcome(jobs[0])], 1, worker_id="w")
    claim, finish = api.seen[1:]
    assert (claim.body["wait"], claim.read_timeout) == (2.0, 5.0)
    assert "wait" not in finish.body["claim"]
    assert finish.read_timeout == 3.0


# -- constructing ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("name", ["no name"]),
        ("visibility_timeout", [0.5, timedelta(days=2), 86_401]),
        ("timeout", [0, "10", float("inf"), None]),
        ("patience", [-1, "10", float("inf"), None]),
    ],
)
def test_wrong_arguments_are_named(name, values):
    for value in values:
        with pytest.raises(exceptions.ConfigurationError, match=name):
            RemoteQueue(base_url="http://jobs.test", **{name: value})


def test_generated_ids_are_declared(api, queue):
    queue.publish(Mail("a"))
    queue.put_all([{"task": "t", "id": "own"}])
    assert [one.headers.get("Vtrr-Generated-Ids") for one in api.seen] == ["1", None]
