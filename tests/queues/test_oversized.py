"""Oversized arguments, messages and results are rejected before they are expanded."""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import pytest
from django.utils.functional import lazystr
from django.utils.safestring import SafeString

from tests.errors import invalid
from tests.oversized import LIMIT, LONG, cycle, doubled, little_memory, repeated
from vtrr_django.testing import assert_enqueued, run_jobs

pytestmark = pytest.mark.stores("sqlite")


@dataclass
class Node:
    children: list[Node] = field(default_factory=list)
    amounts: list[Decimal] = field(default_factory=list)
    rows: frozenset[tuple[int, Any]] = frozenset()
    cache: Any = field(default=None, init=False, compare=False)


@pytest.fixture
def queue(make_queue):
    retry = {"max_retries": 3, "base_delay": 0}
    return make_queue(MAX_PAYLOAD_BYTES=LIMIT, MAX_RESULT_BYTES=LIMIT, RETRY=retry)


@pytest.fixture
def task(queue):
    return queue.task(lambda self, value=None: None)


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(repeated(), id="strings"),
        pytest.param(repeated({LONG: 1}), id="keys"),
        pytest.param(repeated(10**4000), id="integers"),
        pytest.param(repeated(SafeString(LONG)), id="string subclasses"),
        pytest.param(repeated(lazystr(LONG)), id="lazy strings"),
        pytest.param(repeated(OrderedDict({LONG: 1})), id="dict subclasses"),
    ],
)
def test_oversized_arguments(task, value):
    with little_memory(), invalid("payload"):
        task.enqueue(value, partition_key="a")


def test_an_oversized_result_fails_the_job_without_a_retry(queue):
    task = queue.task(store_result=True)(lambda self: repeated())
    job_id = task.enqueue(partition_key="a")
    with little_memory(5_000_000):
        run_jobs(queue)
    job = queue.find(job_id)
    assert (job.status, job.delivery_count) == ("failed", 0)
    assert "MAX_RESULT_BYTES" in job.reason


@pytest.mark.parametrize(
    "message",
    [
        pytest.param(doubled(14, lambda node: Node([node, node]), Node()), id="dataclasses"),
        pytest.param(Node(amounts=repeated(Decimal("1" * 20_000))), id="decimals"),
        pytest.param(Node(rows=frozenset(enumerate(repeated()))), id="sets"),
    ],
)
def test_oversized_messages(queue, message):
    with little_memory(), invalid("payload"):
        queue.publish(message)


def test_a_huge_integer_in_a_set(queue):
    with invalid("Node.rows"):
        queue.publish(Node(rows=frozenset({(10**5000, None)})))


def test_a_field_that_is_not_stored_does_not_count(queue):
    message = Node()
    message.cache = [message, repeated()]
    assert queue.publish(message)


@pytest.mark.parametrize("value", [cycle(), doubled(14)], ids=["cycle", "doubled"])
def test_assert_enqueued_rejects_arguments_that_no_job_can_have(task, value):
    with invalid("payload"):
        assert_enqueued(task, value)


def test_an_error_does_not_quote_a_long_argument_name(task):
    with invalid("args") as caught:
        task.enqueue(partition_key="a", kwargs={"x" * 9000: 1})
    assert len(str(caught.value)) < 1000
