"""Requests that wait for jobs."""

import json
import socket
import threading

import pytest
from django.db import connections, transaction

from tests.api.api_client import Api
from tests.clock import Clock
from tests.management.faults import fail_after
from tests.races.threads import Background
from tests.races.waiting import until
from vtrr_django.api import polling
from vtrr_django.api.wakeups import PollWakeups
from vtrr_django.domain.leasing.request import LeaseReply, Wait
from vtrr_django.queues.leasing.source import LocalSource

CLAIM = {"worker_id": "w", "wait": 3}
RETRY = {"jobs": [], "retry_after": 2}

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def api(api, settings, monkeypatch):
    settings.VTRR = {**settings.VTRR, "LONG_POLLS": 1}
    monkeypatch.setattr("vtrr_django.api.wakeups.LINGER_SECONDS", 0.05)
    yield api
    until(lambda: not any("listener" in one.name for one in threading.enumerate()), "no listener")


@pytest.fixture
def clock(monkeypatch):
    """Replace the pauses of a waiting claim. Each pause calls the next of ``clock.events``."""

    class EventClock(Clock):
        def sleep(self, seconds):
            super().sleep(seconds)
            if self.events:
                self.events.pop(0)()

    clock = EventClock()
    clock.events = []
    monkeypatch.setattr(polling, "time", clock)
    monkeypatch.setattr(PollWakeups, "wait", lambda self, name, seconds: clock.sleep(seconds))
    return clock


def finish_and_wait(api, job):
    outcome = {"kind": "ack", "id": job["id"], "token": job["token"]}
    return api.post("finish", {"outcomes": [outcome], "claim": CLAIM})


@pytest.mark.stores("sqlite", "mariadb", slow=["postgres", "redis"])
def test_a_waiting_claim_gets_a_job_that_arrives_later(api, queue, clock, monkeypatch):
    connection = connections[queue.config.database]
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)

    def publish():
        assert not connection.in_atomic_block
        Background(lambda: queue.put_all([{"task": "late"}])).result()

    clock.events = [lambda: None, publish]
    assert [job["task"] for job in api.claim(5, wait=20)] == ["late"]
    assert len(clock.pauses) == 2


@pytest.mark.stores("sqlite", "redis", slow=["postgres"])
def test_new_jobs_wake_every_waiting_claim(api, queue, settings, monkeypatch):
    settings.VTRR = {**settings.VTRR, "LONG_POLLS": 3}
    sleeping, wait = set(), PollWakeups.wait

    def wait_without_polling(self, name, seconds):
        sleeping.add(threading.current_thread())
        wait(self, name, None)

    monkeypatch.setattr(PollWakeups, "wait", wait_without_polling)
    claims = [Background(lambda: Api(api.name).claim(wait=20)) for _ in range(3)]
    until(lambda: len(sleeping) == 3, "the claims to wait")
    queue.put_all([{"task": "late"}] * 3)
    assert [len(claim.result()) for claim in claims] == [1, 1, 1]


def test_a_finish_request_can_wait_for_the_next_job(api, queue, clock):
    api.publish({})
    clock.events = [lambda: queue.put_all([{"task": "late"}])]
    body = finish_and_wait(api, *api.claim()).body
    assert (body["done"], [job["task"] for job in body["jobs"]]) == ([True], ["late"])


def test_pauses_grow_to_half_a_second_until_the_wait_is_over(api, clock):
    for _ in range(2):  # The first claim must free its slot for the second.
        clock.pauses.clear()
        assert api.post("claim", CLAIM).told == (200, {"jobs": []})
        assert sum(clock.pauses) == pytest.approx(CLAIM["wait"])
        assert (clock.pauses[:2], max(clock.pauses)) == ([0.02, 0.03], 0.5)


def test_the_queue_is_checked_after_the_last_pause(api, queue, clock):
    clock.events = [lambda: queue.put_all([{"task": "late"}])]
    assert len(api.claim(wait=0.01)) == 1


@pytest.mark.parametrize("setting", [{}, {"LONG_POLLS": 0}], ids=str)
def test_mounted_views_do_not_wait_unless_the_setting_allows_it(api, settings, clock, setting):
    settings.VTRR = {"QUEUES": settings.VTRR["QUEUES"], **setting}
    answer = api.post("claim", CLAIM)
    assert (answer.told, answer.headers["Retry-After"]) == ((200, RETRY), "2")
    answer = api.post("finish", {"outcomes": [], "claim": CLAIM})
    assert (answer.told, answer.headers["Retry-After"]) == ((200, {"done": [], **RETRY}), "2")
    without_wait = api.post("claim", {"worker_id": "w"})
    api.publish({})
    for answer, count in [(without_wait, 0), (api.post("claim", CLAIM), 1)]:
        assert (list(answer.body), len(answer.body["jobs"])) == (["jobs"], count)
        assert "Retry-After" not in answer.headers
    assert clock.pauses == []


def test_a_claim_does_not_wait_inside_a_transaction(api, clock):
    with transaction.atomic():
        assert api.post("claim", CLAIM).body == RETRY
    assert clock.pauses == []


def test_a_store_failure_while_waiting_does_not_hide_recorded_outcomes(api, clock, monkeypatch):
    api.publish({})
    with monkeypatch.context() as patch:
        clock.events = [lambda: fail_after(patch, LocalSource, "lease", 0)]
        assert finish_and_wait(api, *api.claim()).told == (200, {"done": [True], "jobs": []})
    with monkeypatch.context() as patch:
        clock.events = [lambda: fail_after(patch, LocalSource, "lease", 0)]
        assert api.post("claim", CLAIM).status == 503
    assert api.post("claim", CLAIM).body == {"jobs": []}, "The failed claim kept its slot."


@pytest.mark.parametrize("when", ["before", "while waiting"])
@pytest.mark.parametrize(("event", "leased"), [("close", 0), ("reset", 0), ("send", 1)])
def test_no_job_is_leased_for_a_disconnected_client(api, queue, clock, when, event, leased):
    server, client = socket.socketpair()

    def act():
        {"close": client.close, "reset": server.close, "send": lambda: client.send(b"GET")}[event]()
        queue.put_all([{"task": "t"}])

    if when == "before":
        act()
    else:
        clock.events = [act]
    with server, client:
        body = json.dumps(CLAIM).encode()
        api.send("POST", f"/{api.name}/claim", body, **{"gunicorn.socket": server})
    assert (queue.depth().leased, queue.depth().ready) == (leased, 1 - leased)


@pytest.mark.parametrize(
    ("threads", "setting", "limit"),
    [(1, None, 0), (15, None, 7), (64, None, 8), (4, 3, 3), (2, 1000, 1), (2, 0, 0)],
)
def test_how_many_threads_of_a_server_may_wait(
    api, settings, clock, monkeypatch, threads, setting, limit
):
    settings.VTRR = {**settings.VTRR, "LONG_POLLS": setting}
    monkeypatch.setattr(polling.polls, "threads", threads)
    bodies = []

    def claim():
        bodies.append(Api(api.name).post("claim", {"worker_id": "w", "wait": 0.01}).body)

    clock.events = [claim] * limit  # Each claim arrives while the previous ones are waiting.
    claim()
    assert bodies == [RETRY] + [{"jobs": []}] * limit


def test_a_waiting_claim_sleeps_until_the_rate_allows_a_job(api, queue, clock, monkeypatch):
    waits = [Wait(0.7), Wait(0.2), Wait(0.0), Wait(0.3, whole_queue=True), Wait(9.0)]
    monkeypatch.setattr(LocalSource, "lease", lambda *args: LeaseReply(wait=waits.pop(0)))
    wakeable = []
    monkeypatch.setattr(PollWakeups, "wait", lambda *args: wakeable.append(clock.sleep(args[-1])))
    body = api.post("claim", CLAIM | {"wait": 1.0}).body
    assert clock.pauses == pytest.approx([0.5, 0.2, 0.045, 0.255])
    assert len(wakeable) == 3
    assert body == {"jobs": [], "rate_limit": {"seconds": 9.0, "whole_queue": False}}


@pytest.mark.parametrize(("seconds", "retry_after"), [(0.2, 1), (9.0, 2)])
def test_a_claim_that_cannot_wait_reports_the_rate_limit(
    api, settings, monkeypatch, seconds, retry_after
):
    settings.VTRR = {**settings.VTRR, "LONG_POLLS": 0}
    monkeypatch.setattr(LocalSource, "lease", lambda *args: LeaseReply(wait=Wait(seconds)))
    limit = {"seconds": seconds, "whole_queue": False}
    assert api.post("claim", CLAIM).body == RETRY | {
        "retry_after": retry_after,
        "rate_limit": limit,
    }
