"""structlog's variables, and the filter for the logging module."""

import logging
from datetime import date
from logging.handlers import QueueHandler
from queue import SimpleQueue

import pytest
from django.contrib.auth.models import User
from django.utils.functional import SimpleLazyObject
from structlog.contextvars import bind_contextvars, bound_contextvars, get_contextvars

from vtrr_django import JobLogFilter, current_job
from vtrr_django.contrib.structlog import StructlogPropagator
from vtrr_django.testing import isolate_queues, run_jobs

pytestmark = pytest.mark.stores("sqlite")


def carried(queue, **values):
    seen = []
    with bound_contextvars(**values):
        queue.task(lambda self: seen.append(get_contextvars())).enqueue(partition_key="a")
    queue.worker(burst=True).run()
    return seen[0]


@pytest.fixture
def attach():
    """A function that adds a handler to the root logger."""
    root = logging.getLogger()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(root, "handlers", list(root.handlers))
        yield root.addHandler


def test_structlog_leaves_out_what_cannot_be_stored(carrying):
    good = {"request_id": "r1", "day": date(2030, 1, 2), "user_id": None}
    bad = {
        "model": User(pk=1),
        "query": User.objects.all(),
        "lazy": SimpleLazyObject(lambda: User.objects.get(pk=0)),
        "huge": "x" * 100_000,
        "nul": "\0",
    }
    assert carried(carrying(StructlogPropagator), **good, **bad) == good


def test_structlog_keeps_the_smallest_of_too_many_values(carrying):
    many = {f"key{number}": "x" * 900 for number in range(100)}
    values = carried(carrying(StructlogPropagator), **many, request_id="r1")
    assert (values["request_id"], len(values)) == ("r1", 5)


@pytest.mark.parametrize("keys", [["request_id", "missing"], "request_id"])
def test_structlog_keys(carrying, keys):
    values = carried(carrying(StructlogPropagator(keys)), request_id="r1", id=1)
    assert values == {"request_id": "r1"}


def test_structlog_variables_of_the_caller_and_of_other_jobs_are_hidden(carrying):
    queue, seen = carrying(StructlogPropagator), []
    with isolate_queues():
        task = queue.task(lambda self: seen.append(get_contextvars()) or bind_contextvars(job=1))
        task.queue("a", [{}, {}])
        with bound_contextvars(caller=1):
            run_jobs(queue)
            assert get_contextvars() == {"caller": 1}
    assert seen == [{}, {}]


def test_the_workers_retry_and_failure_messages_have_the_context(carrying, attach):
    seen = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda record: seen.append((record.levelname, get_contextvars()))
    attach(handler)
    queue = carrying(StructlogPropagator, RETRY={"max_retries": 1, "base_delay": 0})
    with bound_contextvars(request_id="r1"):
        queue.task(lambda self: bind_contextvars(step=2) and 1 / 0).enqueue(partition_key="a")
    queue.worker(burst=True).run()
    assert seen == [(level, {"request_id": "r1", "step": 2}) for level in ("WARNING", "ERROR")]


def test_the_filter_on_a_queue_handler(carrying, attach):
    handler = QueueHandler(records := SimpleQueue())
    handler.addFilter(JobLogFilter())
    attach(handler)
    queue, logger = carrying(), logging.getLogger("shop")

    @queue.task(name="ship")
    async def ship(self):
        logger.warning("in the job")
        logger.warning("about another queue", extra={"queue": "other"})

    job_id = ship.enqueue(partition_key="a")
    queue.worker(burst=True).run()
    logger.warning("outside")
    text = logging.Formatter("%(job_id)s %(partition_key)s %(task_name)s %(queue)s")
    lines = [text.format(records.get()) for _ in range(records.qsize())]
    assert lines == [f"{job_id} a ship {queue.name}", f"{job_id} a ship other", "- - - -"]
    assert current_job() is None
