"""A Redis without ``RELIABLE_ENQUEUE`` restarts from a snapshot, but the locks' rows don't."""

import pytest

from tests.queues.locks.helpers import put, requests, run, take
from tests.worker.test_many_queues import maintenance
from vtrr_django import get_queue

pytestmark = pytest.mark.stores("sqlite", "postgres", "mariadb")


@pytest.fixture
def server(own_redis):
    return own_redis()


@pytest.fixture
def queues(store, settings, server):
    """Two queues in that server, and one in the database that has their locks."""
    redis = {"ENGINE": "redis", "URL": server.url(), "DATABASE": store.alias}
    redis["RELIABLE_ENQUEUE"] = False
    names = {store.new_name(): config for config in (redis, redis, store.settings())}
    settings.VTRR = {"QUEUES": names}
    return list(map(get_queue, names))


def lose(server, queue, labels):
    """Complete these jobs, and then make Redis forget that."""
    with server.client() as client:
        client.save()
    for label in labels:
        queue.ack(*take(queue, [label]))
    server.kill()
    server.start()


@pytest.mark.parametrize("ordered", [True, pytest.param(False, marks=pytest.mark.extended)])
@pytest.mark.parametrize("leases_first", [False, True])
def test_the_jobs_run_again_in_order(server, queues, ordered, leases_first):
    queue, _, in_database = queues
    put(queue, "ABCDE", ordered=ordered)
    put(in_database, "F")
    lose(server, queue, "ABC")
    if leases_first:
        take(queue, "")
    maintenance(queues[:2])("unlock")
    take(in_database, "")
    run(queue, *"ABCDE")
    run(in_database, "F")


def test_jobs_are_found_although_no_request_is_left(server, queues):
    queue = queues[0]
    put(queue, "ABC")
    lose(server, queue, "ABC")
    queue.ack(*take(queue, "A"))
    maintenance(queues[:2])("unlock")
    run(queue, *"BC")


def test_a_job_that_a_worker_has_held_is_restored(server, queue):
    put(queue, "AB")
    queue.retry(*take(queue, "A"))
    queue.release(*take(queue, "B"))
    lose(server, queue, "B")
    queue.reclaim()
    run(queue, *"AB")


def test_a_lost_holder_is_found_outside_the_sample(server, queue, monkeypatch):
    put(queue, "ABC", ordered=True)
    lose(server, queue, "A")
    held_ids = queue.engine.held_ids
    monkeypatch.setattr(queue.engine, "held_ids", lambda sample=None: [] if sample else held_ids())
    queue.reclaim()
    run(queue, *"ABC")


def test_a_snooze_for_a_day_is_not_taken_for_a_lost_grant(server, queue):
    put(queue, "ABC", ordered=True)
    with server.client() as client:
        marks = client.hgetall(key := queue.engine.commands.keys["held"])
        queue.ack(*take(queue, "A"))
        client.hset(key, mapping=marks)  # An older worker leaves them.
    queue.snooze(*take(queue, "B"), 86_400)
    before = list(requests(queue).values())
    assert queue.source.repair_locks() == 0
    assert list(requests(queue).values()) == before
    assert len(queue.engine.held_ids()) == 1
