"""A proxy's size limit and error pages."""

from __future__ import annotations

import asyncio
import ssl

import httpx
import pytest

from tests.client.fakes import SECRET, FakeApi, Note, says
from tests.client.proxies import LARGEST, page, proxy_before
from tests.management.output import numbers
from vtrr_django import ConfigurationError, StoreUnavailable
from vtrr_django.client import RemoteQueue
from vtrr_django.domain.job import Outcome, OutcomeKind

pytestmark = pytest.mark.extended

HTML = {"content_type": "text/html"}


@pytest.fixture
def queue(api):
    """A queue behind a proxy that lets pass what nginx does by default."""
    with (
        proxy_before(api) as url,
        RemoteQueue(base_url=url, secret=SECRET, patience=0) as queue,
    ):
        yield queue


def test_bulk_publishing_stays_within_the_default_nginx_limit(api, queue):
    notes = [Note("x" * size) for size in [3_000] * 700 + [600_000] * 3 + [1_040_000]]
    ids = queue.publish_many(notes, partition_key="acme")
    assert list(api.jobs) == ids
    assert len(api.seen) < 10

    async def publish_more() -> list[str]:
        return await queue.apublish_many(notes[-5:])

    assert len(asyncio.run(publish_more())) == 5


def test_outcomes_stay_within_the_default_nginx_limit(api, queue):
    ids = queue.publish_many([Note("x")] * 100)
    ends = [
        Outcome(kind=OutcomeKind.FAIL, job_id=job.id, token=job.token, traceback="é" * 16_000)
        for job in queue.lease(100)
    ]
    assert queue.finish(ends) == [True] * 100
    assert [one["id"] for one in api.outcomes] == ids


def test_an_oversized_job_names_the_nginx_setting(queue):
    for publish in (queue.publish, lambda note: asyncio.run(queue.apublish(note))):
        with pytest.raises(ConfigurationError, match="client_max_body_size") as caught:
            publish(Note("x" * LARGEST))
        assert max(numbers(caught.value)) > LARGEST
        assert "base_url" not in str(caught.value)


@pytest.mark.parametrize("status", [429, 500, 502, 503, 504, 522])
def test_a_temporary_proxy_error_is_reported_with_its_status(api, status):
    api.faults.append(says(status, page("Error"), **HTML))
    with pytest.raises(StoreUnavailable, match="proxy") as caught:
        api.queue(patience=0).stats()
    assert status in numbers(caught.value)
    assert ("proxy_read_timeout" in str(caught.value)) == (status == 504)


def test_an_error_from_the_api_keeps_its_message(api):
    api.faults.append(says(503, {"error": "the store does not answer"}))
    with pytest.raises(StoreUnavailable, match="the store does not answer"):
        api.queue(patience=0).stats()


@pytest.mark.parametrize(
    ("fault", "cure"),
    [
        (says(400, page("400 The plain HTTP request was sent to HTTPS port")), "https://"),
        (says(400, page("Bad Request (400)")), "ALLOWED_HOSTS"),
        (says(401, page("401 Authorization Required")), "proxy"),
        (says(403, page("403 Forbidden")), "proxy"),
        (says(404, page("404 Not Found")), "base_url"),
    ],
)
def test_an_error_page_is_reported_with_a_hint(api, fault, cure):
    api.faults.append(fault)
    with pytest.raises(ConfigurationError, match=cure):
        api.queue().stats()


@pytest.mark.parametrize(
    ("location", "cure"),
    [
        ("https://jobs.test/site/default/stats", "https://jobs.test/site"),
        ("//other.test/default/stats", "http://other.test"),
        ("/elsewhere/default/stats", "http://jobs.test/elsewhere"),
        ("/login/?next=/site/default/stats", "vtrr_serve"),
        ("/site/default/stats/", "vtrr_serve"),
        ("/site/default/stats", "vtrr_serve"),
        ("https://[", "vtrr_serve"),
    ],
)
def test_a_redirect_suggests_a_base_url(location, cure):
    api = FakeApi(prefix="/site")
    api.faults.append(says(301, page("301 Moved Permanently"), location=location))
    with pytest.raises(ConfigurationError) as caught:
        api.queue().stats()
    assert location in str(caught.value)
    assert cure in [word.strip(".,;:'\"") for word in str(caught.value).split()]


@pytest.mark.parametrize(
    ("error", "cure"),
    [
        (ssl.SSLCertVerificationError("self-signed certificate"), "verify"),
        (ssl.SSLError("wrong version number"), "base_url"),
        (OSError("refused"), "refused"),
    ],
)
def test_a_tls_error_is_reported_with_a_hint(api, error, cure):
    def fail(answer: object) -> httpx.Response:
        raise httpx.ConnectError(str(error)) from error

    api.faults.append(fail)
    with pytest.raises(StoreUnavailable, match=cure):
        api.queue(patience=0).stats()
