"""A process that ends between a commit and what should follow it: others make it good."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.contract.stores import Store
from tests.races.breakpoints import wrap_step
from tests.races.roles import enqueue_notes, publish_note, run_next
from tests.races.stores import partition_rows
from tests.races.waiting import until
from vtrr_django import Queue
from vtrr_django.models import Partition

pytestmark = pytest.mark.extended

NEIGHBOURS = 8


def _is_active(store: Store, queue: Queue) -> bool:
    return Partition.objects.using(store.alias).filter(queue=queue.name, eligible=True).exists()


def _heal_by_lease(queue: Queue) -> list[str]:
    return run_next(queue, 4)


def _heal_by_reclaim(queue: Queue) -> list[str]:
    # The neighbour keeps every lease call from looking any further.
    enqueue_notes(queue, "neighbour", NEIGHBOURS)
    queue.reclaim()
    return run_next(queue, 4)


heals = pytest.mark.parametrize("heal", [_heal_by_lease, _heal_by_reclaim])


class Cut(Exception):
    """Stands for the end of the process."""


@contextmanager
def _cut(queue: Queue, step: str) -> Iterator[None]:
    """Have a step of the engine's work on partitions be the end of the process."""

    def end(*args: Any, **kwargs: Any) -> Any:
        raise Cut

    with pytest.MonkeyPatch.context() as patch:
        wrap_step(patch, queue, step, lambda _: end)
        yield


@partition_rows
@heals
@pytest.mark.parametrize(
    ("step", "known"), [("find inactive partitions", True), ("refresh partitions", False)]
)
def test_an_enqueue_that_ends_at_its_commit(store, make_queue, heal, step, known):
    queue = make_queue()
    if known:
        publish_note(queue)
        assert len(run_next(queue, 1)) == 1
    with _cut(queue, step):
        job_id = publish_note(queue, msg_id="m")  # Django logs it: the job is committed
    assert job_id in heal(queue)


@pytest.mark.stores("postgres", slow=["sqlite", "mariadb"])
@heals
def test_a_process_killed_at_the_commit_of_an_ack(store, make_queue, make_process_group, heal):
    queue = make_queue(PARTITION_LIMIT=1)
    group = make_process_group(queue)
    first, second = publish_note(queue), publish_note(queue)
    process = group.start("ack_and_die")
    until(lambda: process.exitcode is not None, "the process to be killed")
    assert process.exitcode == -signal.SIGKILL
    assert [row["id"] for row in store.history(queue.name)["completed"]] == [first]
    assert not _is_active(store, queue)
    assert second in heal(queue)


def _requeue(queue: Queue) -> Callable[[], Any]:
    publish_note(queue)
    assert queue.fail(queue.lease()[0], "why")
    return queue.requeue


def _release(queue: Queue) -> Callable[[], Any]:
    publish_note(queue)
    job = queue.lease()[0]
    return lambda: queue.release(job)


def _reclaim(queue: Queue, store: Store) -> Callable[[], Any]:
    publish_note(queue)
    queue.lease()
    store.advance(queue.name, queue.config.lease_seconds + 1)
    return queue.reclaim


def _promote(queue: Queue, store: Store) -> Callable[[], Any]:
    publish_note(queue, delay=60)
    store.advance(queue.name, 61)
    return queue.reclaim


def _resume(queue: Queue) -> Callable[[], Any]:
    queue.pause("a")
    publish_note(queue)
    return lambda: queue.resume("a")


COMING_BACK: dict[str, Callable[[Queue, Store], Callable[[], Any]]] = {
    "requeue": lambda queue, store: _requeue(queue),
    "release": lambda queue, store: _release(queue),
    "reclaim": _reclaim,
    "promote": _promote,
    "resume": lambda queue, store: _resume(queue),
}


@pytest.mark.stores("postgres", slow=["sqlite", "mariadb"])
@heals
@pytest.mark.parametrize("how", COMING_BACK)
def test_a_job_that_comes_back_in_a_process_that_ends_there(store, make_queue, heal, how):
    queue = make_queue()
    come_back = COMING_BACK[how](queue, store)
    with _cut(queue, "refresh partitions"), pytest.raises(Cut):
        come_back()
    heal(queue)
    assert "a" not in {p.partition_key for p in queue.partitions() if p.ready or p.leased}
