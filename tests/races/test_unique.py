"""Unique jobs, with several processes."""

import time
from contextlib import nullcontext

import pytest
from django.db import transaction

from tests.races.roles import Note
from tests.races.waiting import until
from vtrr_django import current_job

pytestmark = pytest.mark.extended


def request(part):
    part.say("waiting", part.number)
    part.wait_for("go")
    alias = part.queue.engine.transaction_alias
    for number in range(50):
        with transaction.atomic(using=alias) if alias and number % 2 else nullcontext():
            part.say("id", part.queue.publish(Note(), unique="until_started"))


@pytest.mark.stores("postgres", "redis", slow=["sqlite", "mariadb"])
def test_200_concurrent_requests_create_one_job(make_queue, make_process_group):
    queue = make_queue()
    group = make_process_group(queue)
    for _ in range(4):
        group.start(f"{__name__}:request")
    group.heard("waiting", 4)
    group.flag("go")
    group.join()
    assert group.heard("id", 200) == [(job.id,) for job in queue.lease(200)] * 200


def work(part):
    @part.queue.handler
    def note(message: Note):
        part.say("started", current_job().id)
        while not part.sees("finish"):
            time.sleep(0.01)

    part.queue.worker(concurrency=2, worker_id="w").run()


@pytest.mark.stores("redis", slow=["sqlite", "postgres", "mariadb"])
@pytest.mark.parametrize(("kind", "jobs"), [("until_started", 2), ("until_finished", 1)])
def test_a_killed_worker_leaves_no_key_blocked(store, make_queue, make_process_group, kind, jobs):
    queue = make_queue(RECLAIM_INTERVAL=0.1)
    group = make_process_group(queue)
    first = queue.publish(Note(), unique=kind)
    worker = group.start(f"{__name__}:work")
    group.heard("started")
    ids = {first, *(queue.publish(Note(), unique=kind) for _ in range(5))}
    until(lambda: queue.depth().scheduled == jobs - 1, "the idle thread to postpone the next job")
    group.kill(worker)
    assert (len(ids), group.heard("started")) == (jobs, [(first,)])
    store.lapse(queue.name, "w")
    group.flag("finish")
    group.start(f"{__name__}:work")
    until(lambda: all(queue.find(one).status == "completed" for one in ids), "the jobs to end")
    last = queue.publish(Note(), unique=kind)
    assert last not in ids
    until(lambda: (last,) in group.journal.said("started"), "a new job to start")
