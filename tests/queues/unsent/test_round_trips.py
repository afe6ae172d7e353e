"""What the setting costs while Redis is healthy."""

from contextlib import ExitStack, contextmanager, nullcontext
from unittest import mock
from uuid import uuid4

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from tests.contract.rows_read import rows_read
from tests.queues.unsent.helpers import down, flush, killed_before_the_push, put, records, unsent
from tests.relay import Relay
from vtrr_django.db.cursor import Cursor
from vtrr_django.models import JobRecord
from vtrr_django.models.tables import RECORD
from vtrr_django.queues.limits.unsent import count_recorded


@pytest.fixture
def count(server, configure):
    """A function that returns the round trips of one enqueue, to the database and to Redis."""

    def count(block, items, **settings):
        queue = configure(URL=f"redis://127.0.0.1:{redis.port}", **settings)
        for _ in range(2):  # The first call also connects, and loads scripts.
            before = database.round_trips, redis.round_trips
            with CaptureQueriesContext(connection) as queries, block():
                connection.cursor().execute("SELECT 1")  # The upload's own statement.
                queue.put_all(items())
        own = len(queries) if connection.vendor == "sqlite" else database.round_trips - before[0]
        trips = own, redis.round_trips - before[1]
        assert unsent() == 0
        return trips

    with ExitStack() as stack:
        redis = database = stack.enter_context(Relay("127.0.0.1", server.port))
        if connection.vendor != "sqlite":
            own = connection.settings_dict
            database = stack.enter_context(Relay(own["HOST"], int(own["PORT"])))
            stack.enter_context(mock.patch.dict(own, HOST="127.0.0.1", PORT=database.port))
            stack.callback(connection.close)
            connection.close()
        yield count


@pytest.mark.parametrize("jobs", [1, 100])
@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
@pytest.mark.parametrize(("key", "extra"), [(None, 1), ("id", 2), ("msg_id", 2), ("unique", 2)])
def test_extra_round_trips(count, jobs, block, key, extra):
    def item():
        name = uuid4().hex
        options = {key: "until_started" if key == "unique" else name} if key else {}
        return {"task": "work", "partition_key": "a", "args": [name], **options}

    def items():
        return [item() for _ in range(jobs)]

    if key and block is transaction.atomic and connection.vendor == "postgresql":
        extra += 2  # The search for duplicates changes the planner's settings, and restores them.
    database, redis = count(block, items, PARTITION_BACKLOG=10_000, RELIABLE_ENQUEUE=False)
    assert count(block, items, PARTITION_BACKLOG=10_000) == (database + extra, redis)


def test_more_jobs_need_no_more_commands_in_redis(queue, server):
    def commands(jobs):
        with server.client() as client:
            client.config_resetstat()
            put(queue, range(jobs), partition_key=f"tenant {jobs}")
            return sum(one["calls"] for one in client.info("commandstats").values())

    commands(40)  # The first call also connects, and loads scripts.
    assert commands(100) < commands(50) + 10


@pytest.mark.skipif(connection.vendor == "mysql", reason="It gets a list of VALUES.")
def test_what_jobs_share_is_sent_to_the_database_once(queue):
    with CaptureQueriesContext(connection) as queries:
        put(queue, range(5), partition_key="the tenant")
    assert sum(query["sql"].count("the tenant") for query in queries) == 1
    assert JobRecord.objects.filter(partition_key="the tenant").count() == 5


def test_running_a_job_adds_no_query(configure):
    def queries(jobs):
        queue = configure()
        put(queue, range(jobs))
        with CaptureQueriesContext(connection) as running:
            for _ in range(jobs):
                assert queue.ack(*queue.lease())
        with CaptureQueriesContext(connection) as maintaining:
            queue.reclaim()
            queue.archive()
        assert records() == 0
        return len(running), len(maintaining)

    queries(1)
    assert queries(2) == queries(30)


def test_an_upload_reads_none_of_another_tenants_unsent_jobs(configure):
    queue = configure(PARTITION_BACKLOG=10_000)
    if connection.vendor != "sqlite":  # The statistics then show an empty table.
        keyword = "TABLE" if connection.vendor == "mysql" else ""
        connection.cursor().execute(f"ANALYZE {keyword} {RECORD}")
    with killed_before_the_push():
        put(queue, range(3000), partition_key="flood")
    with rows_read("default") as statements:
        with transaction.atomic():
            put(queue, "A", msg_id="m")
        with killed_before_the_push():
            [job_id] = put(queue, "B")
        assert count_recorded(queue.engine, ["a"]) == {"a": 2}
        assert queue.cancel(queue.find(job_id).id) == [job_id]
    assert [sql for rows, sql in statements if rows > 200] == []


def test_repeated_requests_for_a_unique_job_read_few_rows(tasks):
    task = tasks.work.using(partition_key="a", unique="until_started")
    with transaction.atomic():
        first = task.enqueue("A")
        tasks.work.queue("a", [{"args": ["A"], "unique": "until_started"}] * 1000)
        with rows_read("default") as statements:
            assert task.enqueue("A") == first
    assert [sql for rows, sql in statements if rows > 100] == []
    tasks.queue.reclaim()
    assert (tasks.queue.depth().ready, records()) == (1, 1)


@contextmanager
def characters_read():
    """Collect the length of each query's result."""
    sizes, rows = [], Cursor.rows

    def measure(*args, **kwargs):
        found = rows(*args, **kwargs)
        sizes.append(len(str(found)))
        return found

    with mock.patch.object(Cursor, "rows", measure):
        yield sizes


def test_sending_large_jobs_reads_each_once(queue, server):
    with down(server):
        put(queue, ["x" * 300_000] * 20)
    with characters_read() as sizes:
        queue.reclaim()
    assert (queue.depth().ready, sum(sizes) // 300_000) == (20, 20)


def test_a_restore_reads_a_linear_number_of_rows(queue, server):
    def read(tenants):
        items = [{"task": "work", "partition_key": str(key)} for key in tenants for _ in range(20)]
        queue.put_all(items)
        queue.reclaim()
        flush(server)
        with rows_read("default") as statements:
            queue.reclaim()
        assert queue.depth().ready == 20 * tenants.stop
        return sum(rows for rows, _ in statements)

    with mock.patch("vtrr_django.queues.enqueuing.unsent.sending.CHUNK_JOBS", 50):
        small, large = read(range(25)), read(range(25, 100))
    assert large < 6 * small
