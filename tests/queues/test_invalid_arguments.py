"""An argument of the wrong type raises an error that names it."""

from __future__ import annotations

from typing import Any

import pytest

from tests.errors import invalid

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


@pytest.mark.parametrize("verb", ["ack", "fail", "retry", "snooze", "release", "renew"])
def test_what_is_no_lease_is_refused(queue, verb):
    more = ("no",) if verb == "fail" else ()
    with invalid("job"):
        getattr(queue, verb)("an id", *more)


def test_kwargs_that_are_none_are_named(queue):
    @queue.task
    def work(self: Any) -> None: ...

    with invalid("kwargs"):
        work.enqueue(partition_key="a", kwargs=[1])
