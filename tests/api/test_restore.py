"""What happens when a SQLite file is restored from a backup."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing

import pytest
from django.db import connections

from tests.api.signing import SECRET, headers

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def copy(api):
    """Copy the file of the queue; what comes back restores it."""
    made = sqlite3.connect(":memory:")

    def take() -> Callable[[], None]:
        connections["default"].ensure_connection()
        file: sqlite3.Connection = connections["default"].connection
        file.backup(made)
        return lambda: made.backup(file)

    with closing(made):
        yield take


def test_jobs_that_ended_since_run_again(api, queue, store, copy):
    published = api.publish({}, {"id": "second"})
    [leased] = api.claim()
    restore = copy()
    [waiting] = api.claim()
    assert [api.ack(job).status for job in (leased, waiting)] == [200, 200]
    api.publish({"id": "third"})

    restore()
    [again] = api.claim()
    assert again["id"] == waiting["id"]
    assert api.claim() == []  # the third is gone, the first leased
    store.advance(queue.name, 3600)
    back = {job["id"]: job["timeouts"] for job in api.claim(2)}
    assert back == dict.fromkeys(published, 1)


def test_who_publishes_again_makes_no_second_job(api, copy):
    api.publish({"id": "first", "msg_id": "m"})
    restore = copy()
    api.publish({"id": "second"})
    restore()
    for _ in range(2):
        assert api.publish({"id": "second"}) == ["second"]
        assert api.publish({"msg_id": "m"}) == ["first"]
    assert {job["id"] for job in api.claim(10)} == {"first", "second"}


def test_a_request_that_was_captured_is_good_once_more(api, settings, copy):
    settings.VTRR = {**settings.VTRR, "SECRET": SECRET}
    signed = headers("GET", f"/{api.name}/stats")
    told = {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in signed.items()}

    def played() -> int:
        return api.send("GET", f"/{api.name}/stats", **told).status

    restore = copy()
    assert [played(), played()] == [200, 401]
    restore()
    assert [played(), played()] == [200, 401]
