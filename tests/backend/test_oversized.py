"""The limits apply before Django normalizes arguments and return values."""

from collections import deque
from types import MappingProxyType

import pytest

from tests.backend import tasks
from tests.backend.helpers import on, work
from tests.errors import invalid
from tests.oversized import LIMIT, LONG, cycle, doubled, little_memory, repeated
from vtrr_django import ValidationError

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue(MAX_PAYLOAD_BYTES=LIMIT, MAX_RESULT_BYTES=LIMIT)


@pytest.mark.parametrize(
    "value",
    [
        pytest.param(cycle(), id="cycle"),
        pytest.param(doubled(15, lambda value: deque([value, value])), id="sequences"),
        pytest.param(repeated(MappingProxyType({LONG.encode(): 1})), id="bytes"),
        pytest.param(range(200_000), id="range"),
    ],
)
def test_oversized_arguments(queue, value):
    task = on(queue, tasks.echo)
    with little_memory(), invalid("payload"):
        task.enqueue(value=value)


def test_a_return_value_that_contains_itself(queue):
    result = on(queue, tasks.misbehave).enqueue("cycle")
    work(queue, result)
    assert [error.exception_class for error in result.errors] == [ValidationError]


def test_django_does_not_log_a_huge_exception_in_full(make_queue, connect, caplog):
    def receiver(**_):
        raise LookupError  # Django logs this, with the job's exception as its context.

    connect("task_finished", receiver)
    queue = make_queue(RETRY=None)
    result = on(queue, tasks.misbehave).enqueue("huge")
    work(queue, result)
    assert result.errors[0].exception_class is ValueError
    assert len([record for record in caplog.records if record.exc_info]) == 3
    assert len(caplog.text) < 200_000
