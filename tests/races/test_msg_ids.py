"""Publishing the same thing many times at once: one job, and everybody gets its id."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from django.db import transaction

from tests.races.breakpoints import wrap_step
from tests.races.roles import Note, Rollback
from tests.races.stores import crossing_rows
from tests.races.threads import Background, Halt, together
from vtrr_django import Queue
from vtrr_django.models import FailedJob

pytestmark = pytest.mark.extended


def _at_once(queue: Queue, options: dict[str, str]) -> str:
    return queue.publish(Note(), partition_key="a", **options)


def _in_a_transaction(queue: Queue, options: dict[str, str]) -> str:
    with transaction.atomic(using=queue.engine.transaction_alias or "default"):
        queue.publish(Note(), partition_key="b")
        return queue.publish(Note(), partition_key="a", **options)


def test_concurrent_transactions_store_one_job_although_some_roll_back(store, make_queue, size):
    queue = make_queue()

    def undone(options: dict[str, Any]) -> str | None:
        try:
            with transaction.atomic(using=queue.engine.transaction_alias or "default"):
                _at_once(queue, options)
                raise Rollback
        except Rollback:
            return None

    for number in range(size(3, 50)):
        options = {"msg_id": f"m{number}"}
        writers = [partial(undone, options), partial(_in_a_transaction, queue, options)] * 3
        kept = {answer for answer in together(*writers) if answer is not None}
        assert len(kept) == 1 or not store.joins
        jobs = [one["id"] for one in store.live(queue.name).values() if one["msg_id"]]
        assert len(jobs) == number + 1
        assert len(kept & {*jobs}) == 1


@crossing_rows
def test_two_failed_jobs_with_one_msg_id_are_requeued_at_the_same_time(
    store, make_queue, monkeypatch
):
    # Only imported jobs can share a msg_id.
    queue, halt = make_queue(), Halt()
    for _ in range(2):
        queue.publish(Note(), partition_key="a")
    first, second = [job.id for job in queue.lease(2) if queue.fail(job, "r")]
    FailedJob.objects.using(store.alias).filter(queue=queue.name).update(msg_id="m")
    wrap_step(monkeypatch, queue, "resolve requeue conflicts", halt.behind)
    slow = Background(lambda: queue.requeue(first))
    halt.reached()
    assert queue.requeue(second) == [second]
    halt.go_on()
    assert slow.result() == [first]
    assert {job.id: job.msg_id for job in queue.lease(2)} == {first: None, second: "m"}
