"""Reading or changing many jobs takes no round trip for each, and reads only what it needs."""

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext

from tests.admin.helpers import add_retries
from tests.contract.jobs import put
from tests.contract.rows_read import rows_read
from tests.contract.stores import SQL_STORES, every_store
from tests.contract.test_statistics import analyze
from tests.queues.batches.helpers import Tasks, fail_next
from tests.queues.locks import helpers as locks
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.queues import purging
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.run_now import run_all_now

pytestmark = pytest.mark.stores("sqlite", "redis")

MANY = 40


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def round_trips(store, queue, monkeypatch):
    """A function that returns a call's result, and its number of queries and Redis requests."""
    requests, execute = [], Commands._execute

    def record(*args, **kwargs):
        requests.append(None)
        return execute(*args, **kwargs)

    monkeypatch.setattr(Commands, "_execute", record)

    def count(call):
        requests.clear()
        with CaptureQueriesContext(connections[queue.config.database]) as queries:
            result = call()
        return result, len(queries) + len(requests)

    return count


@every_store
def test_jobs_in_any_state_are_read_together(queue, round_trips):
    ids = put(queue.engine, *"ab" * MANY) + put(queue.engine, *"a" * MANY, delay=3600)
    queue.lease(MANY)

    found, trips = round_trips(lambda: queue.engine.jobs_by_id(["unknown", *ids]))

    states = ("ready", "scheduled", "leased")
    assert found == {job.id: job for state in states for job in queue.jobs(state).jobs}
    assert trips <= 8


def test_a_batchs_failures(queue, round_trips):
    batch, ids = Tasks(queue).batch(*["ok"] * MANY)
    fail_next(queue, MANY)

    failures, trips = round_trips(lambda: queue.batch_failures(batch))

    assert failures == [queue.find(job_id) for job_id in sorted(ids)]
    assert trips <= 8


@pytest.mark.stores("postgres", "redis")  # On SQLite, it is fastest to update each row by itself.
def test_running_retries_early(queue, round_trips):
    ids = add_retries(queue, *"ab" * MANY)

    done, trips = round_trips(lambda: run_all_now(queue, ids))

    assert (done, queue.depth().ready) == (ids, len(ids))
    assert trips < MANY


def test_the_locks_of_several_jobs(queue, round_trips):
    ids = [job_id for n in range(MANY) for job_id in locks.put(queue, "A", lock=f"lock {n}")]
    jobs, snapshot = queue.engine.jobs_by_id(ids).values(), Snapshot(queue)

    assert round_trips(lambda: snapshot.load_locks(jobs))[1] == 2
    assert round_trips(lambda: [job_reasons.obstacles(snapshot, job) for job in jobs])[1] == 0


def test_the_pauses_of_several_tenants(queue, round_trips):
    keys = [f"tenant-{n}" for n in range(MANY)]
    put(queue.engine, *keys)
    queue.pause(keys[3])
    queue.set_partition(keys[4], share=1)

    assert round_trips(lambda: queue.engine.paused_partitions(keys)) == ({keys[3]}, 1)


@pytest.mark.stores("redis")
def test_one_tenants_counts(queue, round_trips):
    put(queue.engine, "a", "a", "b")
    queue.set_partition("a", rate="1/m")

    [tenant], trips = round_trips(lambda: queue.partitions("a"))

    assert (tenant.ready, tenant.rate, trips) == (2, "1/m", 2)


@pytest.mark.stores("redis")
def test_a_purge_lists_jobs_without_their_payloads(queue, monkeypatch):
    ids = put(queue.engine, "a", "b") + put(queue.engine, "a", delay=3600)
    times = {job_id: queue.job(job_id).enqueued_at for job_id in ids}
    commands, keys = queue.engine.commands, []
    read = commands.read

    def record(*sent):
        keys.extend(command[1] for command in sent)
        return read(*sent)

    monkeypatch.setattr(commands, "read", record)

    chunks = list(purging.waiting(queue, None, None))

    assert {job.id: job.enqueued_at for chunk in chunks for job in chunk} == times
    assert commands.keys["task"] not in keys


@pytest.mark.stores(*SQL_STORES)
def test_another_tenants_backlog_is_not_counted(store, queue):
    put(queue.engine, *["large"] * 1500)
    [job_id] = put(queue.engine, "small")
    analyze(store)

    with rows_read(store.alias) as statements:
        for key in ([], ["small"]):
            queue.pause(*key)
            assert queue.explain(job_id).blocked
            queue.resume(*key)

    assert max(statements)[0] < 500, max(statements)


@pytest.mark.stores("sqlite")
def test_only_the_priorities_in_a_tenants_range_are_looked_up(queue):
    ids = [put(queue.engine, "a", priority=n, delay=3600 + n)[0] for n in (-2, 0, 1)]

    with CaptureQueriesContext(connections[queue.config.database]) as queries:
        page = queue.jobs("scheduled", partition_key="a")

    assert [job.id for job in page.jobs] == ids
    assert sum(query["sql"].count("LIMIT 1)") for query in queries) == 4
