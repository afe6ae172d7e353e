"""Requests: signed, tried again where that is safe, and their errors."""

import asyncio
import logging
import traceback
from collections import deque

import httpx
import pytest

from tests.client.fakes import SECRET, FakeApi, lost, says, silent, unsent
from tests.clock import Clock
from vtrr_django import exceptions
from vtrr_django.client import RemoteQueue, transport


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(transport, "time", clock)
    return clock


# -- signing ---------------------------------------------------------------------------


def test_without_a_secret_nothing_is_signed():
    api = FakeApi(secret=None)
    assert api.queue().stats()["queue"] == "default"


def test_the_secret_shows_nowhere(api, queue, caplog):
    caplog.set_level(logging.DEBUG)
    shown = [repr(queue), str(queue), repr(vars(queue)), repr(queue.config)]
    for fault in (says(401, {"error": "unauthorized"}), says(400, {"error": "no"}), silent):
        api.faults.append(fault)
        with pytest.raises(exceptions.VTRRError) as caught:
            queue.lease()
        shown.append("".join(traceback.format_exception(caught.value)))
    shown += [str(one.headers) + one.path for one in api.seen] + [caplog.text]
    assert not any(SECRET in text for text in shown)


@pytest.mark.parametrize("secret", ["", b"hunter2", 7, "\udc80"])
def test_an_invalid_secret_is_refused_and_not_shown(secret):
    with pytest.raises(exceptions.ConfigurationError, match="secret") as caught:
        RemoteQueue(base_url="http://jobs.test", secret=secret)
    assert "hunter2" not in str(caught.value)


# -- addresses -------------------------------------------------------------------------


@pytest.mark.parametrize(
    "base_url",
    [
        *("", "jobs.test", "ftp://jobs.test", "http://", "http:///x", "http://jobs.test:99999"),
        *("http://jobs.test/?a=b", "http://jobs.test/#x", "http://[::1", "http://jobs.test/%ff"),
        *(None, 7, b"http://jobs.test"),
    ],
)
def test_an_invalid_base_url_is_refused(base_url):
    with pytest.raises(exceptions.ConfigurationError, match="base_url"):
        RemoteQueue(base_url=base_url)


def test_a_password_in_the_base_url_is_refused_and_not_shown():
    with pytest.raises(exceptions.ConfigurationError, match="secret") as caught:
        RemoteQueue(base_url=f"http://vtrr:{SECRET.replace(' ', '')}@jobs.test")
    assert "opensesame" not in str(caught.value)


# -- tries -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "fault",
    [unsent, silent, lost, *(says(status, {"error": "x"}) for status in (500, 502, 503, 504, 429))],
)
def test_an_idempotent_request_is_retried_until_patience_expires(clock, fault):
    api = FakeApi(faults=deque([fault] * 8))
    assert api.queue().stats()["queue"] == "default"
    assert len(api.seen) == 9
    assert clock.now < 1030

    for patience in (30.0, 7.0, 0.0):
        api.faults.extend([fault] * 1000)
        began, tries = clock.now, len(api.seen)
        with pytest.raises(exceptions.StoreUnavailable, match=r"http://jobs\.test"):
            api.queue(patience=patience).stats()
        # The last try is at the end of that time, not before.
        assert clock.now - began == pytest.approx(patience)
        assert len(api.seen) - tries > patience / transport.MAX_BACKOFF
        api.faults.clear()


def test_pauses_grow_and_respect_retry_after(clock):
    api, pauses = FakeApi(), clock.pauses
    api.faults.extend([unsent] * 3 + [says(503, {"error": "x"}, retry_after="2")])
    api.queue().stats()
    longest = [transport.MIN_BACKOFF * 2**number for number in range(4)]
    assert all(most / 2 <= pause <= most for pause, most in zip(pauses[:3], longest, strict=False))
    assert 2 <= pauses[3] - longest[3] / 2 <= 2 + longest[3] / 2

    api.faults.append(says(503, {"error": "x"}, retry_after="86400"))
    api.queue().stats()
    assert pauses[-1] <= 2 * transport.MAX_BACKOFF

    api.faults.append(says(503, {"error": "x"}, retry_after="2, 2"))
    api.queue().stats()
    assert 2 <= pauses[-1] <= 2 + transport.MIN_BACKOFF


# -- errors ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fault", "kind", "message"),
    [
        (says(400, {"error": "expected JSON"}), exceptions.ValidationError, "expected JSON"),
        (says(413, {"error": "too large"}), exceptions.ValidationError, "too large"),
        (says(401, {"error": "no"}), exceptions.ConfigurationError, "secret"),
        (says(409, {"error": "other job"}), exceptions.DuplicateJobError, "other job"),
        (says(404, {"error": "no queue x"}), exceptions.UnknownQueueError, "no queue x"),
        (says(403, {"error": "forbidden"}), exceptions.ConfigurationError, "403.*forbidden"),
        (says(415, {"error": "no JSON"}), exceptions.ConfigurationError, "415.*no JSON"),
        (says(404, {"detail": "x"}), exceptions.ConfigurationError, "base_url"),
        (says(200, b"<html>"), exceptions.ConfigurationError, "base_url"),
        (says(200, [1]), exceptions.ConfigurationError, "base_url"),
        (says(200, b"[" * 100_000), exceptions.ConfigurationError, "base_url"),
        (
            says(307, {"error": "moved"}, location="https://elsewhere.test/"),
            exceptions.ConfigurationError,
            "307.*moved",
        ),
    ],
)
def test_error_responses_raise_the_exceptions_of_a_local_queue(api, fault, kind, message):
    api.faults.append(fault)
    with pytest.raises(kind, match=message) as caught:
        api.queue().stats()
    assert type(caught.value) is kind
    assert len(api.seen) == 1


# -- in event loops --------------------------------------------------------------------


def test_async_requests_are_tried_again_too(api, queue):
    api.faults.extend([lost, unsent, says(503, {"error": "x"})])
    assert asyncio.run(queue.astats())["oldest_ready_at"].year == 2026
    api.faults.extend([lost] * 1000)
    with pytest.raises(exceptions.StoreUnavailable):
        asyncio.run(api.queue(patience=0.05).astats())
    assert api.faults, "The client did not give up."


def test_redirects_are_not_followed_whatever_the_options_say(api):
    api.faults.append(says(302, b"", location="http://jobs.test/default/stats"))
    options = {"transport": httpx.MockTransport(api.handle), "follow_redirects": True}
    queue = RemoteQueue(base_url="http://jobs.test", secret=SECRET, http_options=options)
    with pytest.raises(exceptions.ConfigurationError, match="redirect"):
        queue.stats()
    assert len(api.seen) == 1
