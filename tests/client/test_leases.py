"""Leases that are taken, renewed and ended by hand, in threads and in event loops."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import httpx
import pytest

from tests.client.fakes import Answer, Fault, Mail, lost, says, silent, unsent
from tests.clock import Clock as Still
from tests.engine_calls import finish_and_lease
from tests.errors import invalid
from vtrr_django import exceptions
from vtrr_django.client import RemoteQueue, leases, transport
from vtrr_django.domain.leasing.request import LeaseRequest, Wait

# -- leases ----------------------------------------------------------------------------


@pytest.mark.parametrize("how", ["sync", "async"])
def test_leases_are_taken_renewed_and_finished(api, how):
    def call(method, *args, **options):
        if how == "async":
            return asyncio.run(getattr(queue, f"a{method}")(*args, **options))
        return getattr(queue, method)(*args, **options)

    queue = api.queue("mails", visibility_timeout=45)
    ids = queue.publish_many([Mail("a")] * 5, partition_key="acme")
    acked, failed, retried, snoozed, released = jobs = call("lease", 5, "me")
    assert [job.id for job in jobs] == ids
    assert acked.kwargs == {"to": "a", "copies": 1}
    assert (acked.queue, acked.partition_key) == ("mails", "acme")
    assert acked.enqueued_at == datetime(2026, 11, 30, 12, tzinfo=UTC)
    assert api.seen[-1].body == {"worker_id": "me", "limit": 5, "visibility_timeout": 45, "wait": 0}

    assert call("renew", acked, runtime=1.5)
    assert call("renew", acked, lease_seconds=120)
    assert [one["visibility_timeout"] for one in api.renewals] == [45, 120]
    assert api.renewals[0]["leases"] == [{"id": acked.id, "token": acked.token, "runtime": 1.5}]

    assert call("ack", acked, runtime=2.5)
    assert call("fail", failed, ValueError("no"), runtime=1)
    assert call("retry", retried, 5, reason="later", runtime=2)
    assert call("snooze", snoozed, 7, runtime=3)
    assert call("release", released)
    assert not call("ack", acked)
    assert not call("renew", acked)
    assert call("finish", []) == []
    fields = ("kind", "runtime", "delay", "reason")
    assert [tuple(map(outcome.get, fields)) for outcome in api.outcomes] == [
        ("ack", 2.5, None, None),
        ("fail", 1, None, "ValueError: no"),
        ("retry", 2, 5, "later"),
        ("snooze", 3, 7, None),
        ("release", None, None, None),
    ]
    assert api.outcomes[1]["error_class"] == "builtins.ValueError"
    assert "ValueError: no" in api.outcomes[1]["traceback"]


@pytest.mark.parametrize(("how", "wait"), [("sync", 0), ("sync", 5), ("async", 5)])
@pytest.mark.parametrize("fault", [silent, lost, says(503, {"error": "x"}), says(502, b"")])
def test_a_claim_is_repeated_only_if_it_was_not_sent(api, queue, how, wait, fault):
    queue.publish_many([Mail("a")] * 3)
    api.faults.append(unsent)
    assert len(lease(queue, how, wait=wait)) == 1
    api.seen.clear()
    api.faults.append(fault)
    with pytest.raises(exceptions.StoreUnavailable):
        lease(queue, how, wait=wait)
    assert len(api.seen) == 1


def test_an_ack_is_repeated_if_its_response_was_lost(api, queue):
    queue.publish(Mail("a"))
    [job] = queue.lease()
    api.faults.append(lost)
    assert not queue.ack(job)
    assert [one["kind"] for one in api.outcomes] == ["ack"]


@pytest.mark.parametrize("n", [0, 101, 1.0, "1"])
def test_an_invalid_count_is_refused_locally(api, n):
    with invalid("n"):
        api.queue().lease(n)
    assert not api.seen


@pytest.mark.parametrize("body", [{}, {"jobs": None}, {"jobs": ["x"]}, {"jobs": [{"id": "x"}]}])
def test_malformed_jobs_are_a_configuration_error(api, body):
    api.faults.append(says(200, body))
    with pytest.raises(exceptions.ConfigurationError, match="vtrr-django"):
        api.queue().lease()


@pytest.mark.parametrize("done", [None, "x", [1], [], [True, True]])
def test_malformed_finish_responses_are_a_configuration_error(api, queue, done):
    queue.publish(Mail("a"))
    [job] = queue.lease()
    api.faults.append(says(200, {"jobs": [], "done": done}))
    with pytest.raises(exceptions.ConfigurationError, match="vtrr-django"):
        queue.ack(job)


def test_missing_ids_and_invalid_times_are_a_configuration_error(api, queue):
    counts = dict.fromkeys(("ready", "claimed", "scheduled", "failed", "completed"), 0)
    noon = {**counts, "oldest_ready_at": "noon"}
    api.faults.extend([says(200, {"ids": []}), says(200, noon)])
    with pytest.raises(exceptions.ConfigurationError, match="ids"):
        queue.publish(Mail("a"))
    with pytest.raises(exceptions.ConfigurationError):
        queue.stats()


@pytest.mark.parametrize(
    "told",
    [
        {},
        {"done": "yes"},
        {"status": "ok", "ready": True},
        {"ready": "0", "claimed": 0, "scheduled": 0, "failed": 0, "completed": 0},
    ],
)
def test_statistics_of_another_service_are_a_configuration_error(api, queue, told):
    for look in (queue.stats, lambda: asyncio.run(queue.astats())):
        api.faults.append(says(200, told))
        with pytest.raises(exceptions.ConfigurationError, match="ready"):
            look()


@pytest.mark.parametrize("verb", ["ack", "fail", "retry", "snooze", "release", "renew"])
@pytest.mark.parametrize("job", ["an id", None, Mail("a")])
def test_an_invalid_lease_is_refused_locally(api, queue, verb, job):
    more = ("no",) if verb == "fail" else ()
    for end in (getattr(queue, verb), lambda *a: asyncio.run(getattr(queue, f"a{verb}")(*a))):
        with invalid("job"):
            end(job, *more)
    assert not api.seen


# -- waiting by hand -------------------------------------------------------------------


@dataclass
class Clock(Still):
    """The time of leases by hand: things happen in pauses."""

    meanwhile: list[Callable[[], object]] = field(default_factory=list)

    def sleep(self, seconds: float) -> None:
        super().sleep(seconds)
        if self.meanwhile:
            self.meanwhile.pop(0)()

    async def asleep(self, seconds: float) -> None:
        self.sleep(seconds)


@pytest.fixture
def clock(monkeypatch):
    made = Clock()
    monkeypatch.setattr(leases, "time", made)
    monkeypatch.setattr(transport, "time", made)
    monkeypatch.setattr(transport, "asyncio", SimpleNamespace(sleep=made.asleep))
    return made


def lease(queue: RemoteQueue, how: str, **options: Any) -> list[Any]:
    return asyncio.run(queue.alease(**options)) if how == "async" else queue.lease(**options)


def full(clock: Clock, hint: float | None = 2, takes: float = 0.0) -> Fault:
    """Answer as a server that found no job and lets nobody wait."""
    more = {} if hint is None else {"retry_after": hint}

    def fault(answer: Answer) -> httpx.Response:
        clock.now += takes
        return says(200, {"jobs": [], **more})(answer)

    return fault


@pytest.mark.parametrize("how", ["sync", "async"])
def test_a_claim_by_hand_may_wait_at_the_server(api, how, clock):
    queue = api.queue(timeout=3)
    api.faults.append(full(clock, hint=None, takes=20))
    assert lease(queue, how, n=7, worker_id="me", lease_seconds=60, wait=20) == []
    assert lease(queue, how) == []
    first, second = api.seen
    claim = {"worker_id": "me", "limit": 7, "visibility_timeout": 60, "wait": 20}
    assert (first.body, first.read_timeout) == (claim, 23)
    assert (second.body["wait"], second.read_timeout) == (0, 3)
    assert clock.pauses == []


@pytest.mark.parametrize("how", ["sync", "async"])
@pytest.mark.parametrize("wait", [-1, 20.5, "2", None, True, float("nan")])
def test_an_invalid_wait_is_refused(api, how, wait):
    with invalid("wait"):
        lease(api.queue(), how, wait=wait)
    assert not api.seen


@pytest.mark.parametrize("how", ["sync", "async"])
@pytest.mark.parametrize(
    ("wait", "hint", "told", "paused"),
    [
        (6, 2, [6, 4, 2, 0], [2, 2, 2]),
        (5, 2, [5, 3, 1, 0], [2, 2, 1]),
        (20, 30, [20, 0], [20]),
        (0.5, 2, [0.5, 0], [0.5]),
        (3, 0, [3, 2, 1, 0], [1, 1, 1]),  # it is about to stop, say
        (3, None, [3, 2, 1, 0], [1, 1, 1]),
        (0, 2, [0], []),
    ],
)
def test_a_waiting_lease_call_polls_again_after_retry_after(
    api, queue, how, clock, wait, hint, told, paused
):
    for _ in range(2):  # what the server said before holds up no other lease
        api.faults.extend([full(clock, hint)] * len(told))
        assert lease(queue, how, wait=wait) == []
        assert (api.waits(), clock.pauses) == (told, paused)
        assert not api.faults
        api.seen.clear()
        clock.pauses.clear()


@pytest.mark.parametrize("how", ["sync", "async"])
def test_the_duration_of_a_request_counts_toward_the_wait(api, queue, how, clock):
    api.faults.extend([full(clock, takes=3.5), full(clock, None, takes=4.5)])
    assert lease(queue, how, wait=10) == []
    assert (api.waits(), clock.pauses) == ([10, 4.5], [2])
    api.faults.append(full(clock, takes=4))  # it is over when the answer is there
    assert lease(queue, how, wait=4) == []
    assert (api.waits(), clock.pauses) == ([10, 4.5, 4], [2])


@pytest.mark.parametrize("how", ["sync", "async"])
def test_a_job_that_comes_meanwhile_is_leased(api, queue, how, clock):
    api.faults.extend([full(clock)] * 2)
    clock.meanwhile = [lambda: None, lambda: queue.publish(Mail("a"))]
    [job] = lease(queue, how, wait=15)
    assert job.kwargs["to"] == "a"
    assert (api.waits(), clock.pauses) == ([15, 13, 11], [2, 2])
    queue.publish(Mail("b"))  # and one that is there already, at once
    [job] = lease(queue, how, wait=0.5)
    assert job.kwargs["to"] == "b"
    assert clock.pauses == [2, 2]


def test_a_task_that_waits_by_hand_may_be_cancelled(api, queue):
    api.faults.append(says(200, {"jobs": [], "retry_after": 60}))

    async def main() -> None:
        task = asyncio.create_task(queue.alease(wait=20))
        async with asyncio.timeout(60):
            while not api.seen:  # noqa: ASYNC110 - nobody tells
                await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())
    assert api.waits() == [20]


@pytest.mark.parametrize("how", ["sync", "async"])
def test_a_workers_backoff_is_separate_from_lease_calls(api, queue, how, clock):
    queue.wait = 2.0
    api.faults.extend([full(clock, 30)] * 3)
    assert lease(queue, how, wait=1) == []
    assert finish_and_lease(queue, [], 1, worker_id="w") == ([], [])
    assert api.waits() == [1, 0, 2]
    queue.publish(Mail("a"))
    assert finish_and_lease(queue, [], 1, worker_id="w") == ([], [])
    assert len(lease(queue, how, wait=1)) == 1


@pytest.mark.parametrize(
    ("verb", "wrong"),
    [
        ("aack", {"delay": 5}),
        ("arelease", {"runtime": 5}),
        ("asnooze", {"reason": "x"}),
        ("apublish", {"colour": "red"}),
        ("apublish", {"message": 7}),
    ],
)
def test_async_methods_take_the_same_arguments(api, queue, verb, wrong):
    for call in (
        getattr(queue, verb[1:]),
        lambda *a, **o: asyncio.run(getattr(queue, verb)(*a, **o)),
    ):
        with pytest.raises(TypeError, match="argument"):
            call(Mail("a"), **wrong)
    assert not api.seen


def limited(clock: Clock, seconds: object, **body: Any) -> Fault:
    """Respond after 0.125 seconds, as a server without long polls whose jobs are rate limited."""

    def fault(answer: Answer) -> httpx.Response:
        clock.now += 0.125
        limit = {"seconds": seconds, "whole_queue": True}
        return says(200, {"jobs": [], "retry_after": 2, "rate_limit": limit, **body})(answer)

    return fault


@pytest.mark.parametrize(("seconds", "pause"), [(0.5, 0.375), (0, 0.005), (30, 2), ("soon", 2)])
def test_a_waiting_lease_call_polls_again_when_the_rate_allows(api, queue, clock, seconds, pause):
    queue.publish(Mail("a"))
    api.faults.append(limited(clock, seconds))
    assert len(queue.lease(wait=10)) == 1
    assert clock.pauses == [pause]


def test_a_worker_learns_the_rates_wait_and_does_not_sleep_longer(api, queue, clock):
    queue.wait = 2.0
    api.faults.append(limited(clock, 0.5))
    assert queue.exchange(LeaseRequest([], 1, "w")).wait == Wait(0.375, whole_queue=True)
    finish_and_lease(queue, [], 1, worker_id="w")
    assert clock.pauses == [0.375]
