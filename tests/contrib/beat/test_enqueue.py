"""What ``vtrr_queue.enqueue`` makes of its arguments; no Celery is needed for that."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from tests.errors import invalid
from tests.oversized import endless, little_memory
from vtrr_django.contrib.beat.enqueue import enqueue
from vtrr_django.domain import chunks as batches
from vtrr_django.exceptions import StoreUnavailable, UnknownQueueError, ValidationError
from vtrr_django.queues.enqueuing.enqueue import CHUNK
from vtrr_django.queues.queue import Queue
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")
both_engines = pytest.mark.stores("sqlite", "redis")

SEEN: list[Any] = []


@dataclass
class Report:
    """A message."""

    month: int
    title: str = "none"


@pytest.fixture
def queue(make_queue):
    SEEN.clear()
    queue = make_queue()
    queue.task(job)
    queue.handler(report)
    return queue


def job(self: Any, number: int = 0, *, flag: bool = False) -> None:
    SEEN.append((self.request.vtrr_job.partition_key, number, flag))


def report(message: Report) -> None:
    SEEN.append(message)


TASK = f"{__name__}.job"
MESSAGE = "Report"
PATH = "tests.app.tasks.tenants"  # "partitions" must name a function in an installed app.


def said(queue: Queue, **more: Any) -> dict[str, Any]:
    return {"queue": queue.name, "task": TASK, **more}


# -- one ----------------------------------------------------------------------------------


@pytest.mark.parametrize("given", [{"args": "swordfish"}, {"kwargs": "swordfish"}])
def test_arguments_that_do_not_fit_are_not_told(queue, given):
    with pytest.raises(ValidationError) as caught:
        enqueue(said(queue, partition_key="acme", **given), "m1")
    assert "swordfish" not in str(caught.value)


def test_the_job_has_the_arguments_and_the_messages_id(queue):
    [job_id] = enqueue(said(queue, partition_key="acme", args=[7], kwargs={"flag": True}), "m1")
    [job] = queue.lease()
    assert (job.id, job.args, job.kwargs, job.msg_id) == (job_id, [7], {"flag": True}, "m1/acme")


def test_a_message(queue):
    enqueue({"queue": queue.name, "task": MESSAGE, "kwargs": {"month": 4}}, "m1")
    [leased] = queue.lease()
    assert leased.partition_key == ""
    queue.release(leased)
    run_jobs(queue)
    (message,) = SEEN
    assert message == Report(4)


@both_engines
@pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")
def test_delivered_again(queue):
    given = said(queue, partition_key="acme")
    first = enqueue(given, "m1")
    assert enqueue(given, "m1") == first
    run_jobs(queue)
    assert SEEN == [("acme", 0, False)]
    assert enqueue(given, "m1") == first, "nor when the job is done"
    assert queue.stats()["ready"] == 0
    assert enqueue(given, "m2") != first
    assert enqueue(given, None) != enqueue(given, None)


def test_long_names(queue):
    """Together longer than a msg_id may be, and alike where that is cut off."""
    keys = ["k" * 254 + end for end in "ab"]
    ids = [enqueue(said(queue, partition_key=key), "m" * 36) for key in keys * 2]
    assert ids[:2] == ids[2:]
    assert ids[0] != ids[1]


# -- one for each tenant ------------------------------------------------------------------


@both_engines
def test_once_per_tenant(queue, monkeypatch):
    keys = [f"tenant-{number}" for number in range(CHUNK + 1)]
    monkeypatch.setattr(PATH, lambda: iter([*keys, "tenant-7"]))
    given = said(queue, partitions=PATH, args=[1])
    ids = enqueue(given, "m1")
    assert len(set(ids)) == len(keys)
    assert queue.stats()["ready"] == len(keys)
    assert {one.partition_key for one in queue.partitions(limit=5000)} == set(keys)
    assert enqueue(given, "m1") == ids
    assert queue.stats()["ready"] == len(keys)


def test_half_done_and_delivered_again(queue, monkeypatch):
    """The store is lost after some batches; meanwhile a tenant has come."""
    keys = [f"tenant-{number}" for number in range(CHUNK + 1)]
    monkeypatch.setattr(PATH, lambda: keys)
    store, calls = queue.engine.enqueue, iter([True, False])

    def unsteady(*args: Any) -> list[str]:
        if not next(calls):
            raise StoreUnavailable("gone")
        return store(*args)

    monkeypatch.setattr(queue.engine, "enqueue", unsteady)
    with pytest.raises(StoreUnavailable):
        enqueue(said(queue, partitions=PATH), "m1")
    assert queue.stats()["ready"] == CHUNK
    monkeypatch.setattr(queue.engine, "enqueue", store)
    keys.append("new")
    enqueue(said(queue, partitions=PATH), "m1")
    assert queue.stats()["ready"] == len(keys)
    assert all(one.ready == 1 for one in queue.partitions(limit=5000))


def test_integer_keys_are_used_as_their_text(queue, monkeypatch):
    monkeypatch.setattr(PATH, lambda: [5, "5", 6])
    ids = enqueue(said(queue, partitions=PATH), "m1") + enqueue(said(queue, partition_key=7), "m2")
    assert [queue.job(one).partition_key for one in ids] == ["5", "6", "7"]


def test_no_tenant(queue, monkeypatch):
    monkeypatch.setattr(PATH, list)
    assert enqueue(said(queue, partitions=PATH), "m1") == []


@pytest.mark.extended
@pytest.mark.parametrize("bad", [True, "", "a\nb", "x" * 256, None], ids=range(5))
def test_a_bad_key_is_reported_after_the_other_tenants_jobs_are_stored(queue, monkeypatch, bad):
    monkeypatch.setattr(PATH, lambda: [*map(str, range(CHUNK + 1)), bad, "good"])
    with pytest.raises(ValidationError) as caught:
        enqueue(said(queue, partitions=PATH), "m1")
    assert f"{PATH}()[{CHUNK + 1}]" in caught.value.path
    assert queue.stats()["ready"] == CHUNK + 2


@pytest.mark.parametrize("found", ["acme", b"acme", None, 3])
def test_no_keys_at_all(queue, monkeypatch, found):
    monkeypatch.setattr(PATH, lambda: found)
    with invalid("partitions"):
        enqueue(said(queue, partitions=PATH), "m1")


def test_what_it_raises_is_seen(queue, monkeypatch):
    def broken() -> None:
        raise LookupError("no tenants today")

    monkeypatch.setattr(PATH, broken)
    with pytest.raises(LookupError, match="no tenants today"):
        enqueue(said(queue, partitions=PATH), "m1")


async def later() -> list[str]:
    return ["acme"]


@pytest.mark.parametrize(
    "path",
    [
        "os.listdir",
        "tenants",
        "tests.app.tasks.nobody",
        "tests.app.nowhere.tenants",
        "tests.app.tasks.LONGEST",
        PATH,
        "",
        7,
    ],
)
def test_partitions_must_be_a_synchronous_function_in_an_installed_app(queue, monkeypatch, path):
    monkeypatch.setattr(PATH, later)
    with invalid("partitions"):
        enqueue(said(queue, partitions=path), "m1")


# -- what is refused ----------------------------------------------------------------------


@pytest.mark.extended
@pytest.mark.parametrize(
    ("change", "field"),
    [
        ({"partitons": PATH}, "partitons"),
        ({"task": None}, "task"),
        ({"task": TASK[:-1]}, "task"),
        ({"queue": 5}, "queue"),
        ({"partitions": PATH}, "partitions"),
        ({"partition_key": ""}, "partition_key"),
        ({"partition_key": True}, "partition_key"),
        ({"args": "abc"}, "args"),
        ({"kwargs": [1]}, "kwargs"),
        ({"args": [1, 2]}, "args"),
        ({"kwargs": {"nothing": 1}}, "args"),
        ({"weight": 0}, "weight"),
        ({"priority": 101}, "priority"),
        ({"delay": -1}, "delay"),
        ({"task": MESSAGE, "args": [1]}, "args"),
        ({"task": MESSAGE, "kwargs": {}}, "Report.month"),
        ({"task": MESSAGE, "kwargs": {"month": 1, "yaer": 2}}, "Report.yaer"),
    ],
)
def test_refused(queue, change, field):
    with invalid(field):
        enqueue({**said(queue, partition_key="acme"), **change}, "m1")
    assert queue.stats()["ready"] == queue.stats()["scheduled"] == 0


def test_something_is_missing(queue):
    with invalid("queue"):
        enqueue({}, "m1")
    with invalid("task"):
        enqueue({"queue": queue.name}, "m1")
    with invalid("partition_key"):
        enqueue(said(queue), "m1")
    with pytest.raises(UnknownQueueError, match=queue.name):
        enqueue({"queue": queue.name + "x", "task": TASK}, "m1")


def test_the_closest_name_is_suggested(queue):
    def message(name):
        with invalid("task") as caught:
            enqueue(said(queue, task=name), "m1")
        return str(caught.value)

    assert message(TASK[:-1]).count(TASK) > message("unrelated").count(TASK)


def test_the_number_of_tenants_is_limited(queue, monkeypatch):
    monkeypatch.setattr(batches, "MAX_ITEMS", 20)
    monkeypatch.setattr(PATH, lambda: endless("acme"))
    with invalid("partitions"):
        enqueue(said(queue, partitions=PATH), "m1")


def test_the_arguments_are_not_copied_for_each_tenant(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.enqueuing.enqueue.Insertion.run", lambda insertion: [])
    monkeypatch.setattr(PATH, lambda: range(100))
    with little_memory():
        enqueue(said(queue, partitions=PATH, args=["x" * 100_000]), "m1")


@pytest.mark.parametrize("more", [{"x" * 100_000: 1}, {"kwargs": {"x" * 100_000: 1}}])
def test_an_error_does_not_quote_a_long_key(queue, more):
    with pytest.raises(ValidationError) as caught:
        enqueue(said(queue, partition_key="acme", **more), "m1")
    assert len(str(caught.value)) < 1000
