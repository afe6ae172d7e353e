"""A job that catches its soft time limit can still use its database connection."""

import pytest
from django.db import connections

from tests.management.manage import run_burst
from tests.management.project import install
from vtrr_django import get_queue
from vtrr_django.models import Partition

pytestmark = [pytest.mark.extended, pytest.mark.psycopg2, pytest.mark.pymysql]

TASKS = """
    import threading
    from django.db import connections, transaction
    from vtrr_django import SoftTimeLimitExceeded
    from vtrr_django.models import Partition
    from vtrr_django.signals import job_started

    alias, sessions = get_queue().config.database, threading.local()
    is_postgres = alias == "postgres"

    def query(sql):
        with connections[alias].cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchone()[0]

    def session():
        return query("SELECT pg_backend_pid()" if is_postgres else "SELECT CONNECTION_ID()")

    def remember_session(**_):
        sessions.id = session()

    job_started.connect(remember_session)

    def queries():
        query("SELECT 1")

    def transactions():
        with transaction.atomic(alias), transaction.atomic(alias):
            query("SELECT 1")

    def rows():  # A limit waits for the next query, so a slow machine must get there in 15 seconds.
        with connections[alias].chunked_cursor() as cursor:
            cursor.execute("SELECT * FROM generate_series(1, 2000)" if is_postgres else "SELECT 1")
            while cursor.fetchmany(1):
                pass

    def slow_query():
        query("SELECT pg_sleep(600)" if is_postgres else "SELECT SLEEP(600)")

    def callback():
        with transaction.atomic(alias):
            transaction.on_commit(lambda: any(False for _ in iter(int, 1)), alias)

    @get_queue().task(soft_time_limit=0.2)
    def work(self, kind):
        try:
            while True:
                globals()[kind]()
        except SoftTimeLimitExceeded:
            assert (session(), connections[alias].get_autocommit()) == (sessions.id, True)
            key = f"{kind} {self.request.id}"
            Partition(queue="saved", partition_key=key).save(using=alias)

    @get_queue().task(soft_time_limit=0.5, atomic=True)
    def in_transaction(self):
        try:
            query("SELECT pg_sleep(2)")
        except SoftTimeLimitExceeded:
            Partition(queue="saved", partition_key="atomic").save(using=alias)

    @get_queue().task(soft_time_limit=0.5, time_limit=8, atomic=True)
    def in_savepoint(self):
        try:
            with transaction.atomic(alias):
                slow_query()
        except SoftTimeLimitExceeded:
            Partition(queue="saved", partition_key="savepoint").save(using=alias)
"""
KINDS = ["queries", "transactions"] * 3 + ["rows", "slow_query", "callback"]


@pytest.mark.parametrize("slots", [1, 3])
@pytest.mark.parametrize(
    ("store", "psycopg_build"),
    [("postgres", "binary"), ("postgres", "python"), ("mariadb", None)],
    indirect=["store"],
)
def test_the_job_saves_its_row_in_the_same_session(store, settings, tmp_path, psycopg_build, slots):
    if psycopg_build == "python" and connections["postgres"].Database.__name__ == "psycopg2":
        pytest.skip("psycopg2 has one build.")
    settings.VTRR = {"QUEUES": {"default": store.settings(RETRY=None)}}
    env = install(tmp_path, tasks=TASKS) | {"PSYCOPG_IMPL": psycopg_build}
    get_queue().put_all([{"task": "own_app.tasks.work", "args": [kind]} for kind in KINDS])
    ended = run_burst(tmp_path, f"--concurrency={slots}", vtrr=settings.VTRR, env=env)
    rows = Partition.objects.using(store.alias).filter(queue="saved")
    assert sorted(row.partition_key.split()[0] for row in rows) == sorted(KINDS), ended.err


@pytest.mark.stores("postgres")
def test_a_query_in_a_transaction_gets_longer_to_finish(store, settings, tmp_path):
    settings.VTRR = {"QUEUES": {"default": store.settings(RETRY=None)}}
    get_queue().put_all(
        [{"task": f"own_app.tasks.in_{one}"} for one in ("transaction", "savepoint")]
    )
    env = install(tmp_path, tasks=TASKS)
    ended = run_burst(tmp_path, "--concurrency=2", vtrr=settings.VTRR, env=env)
    rows = Partition.objects.using(store.alias).filter(queue="saved")
    assert sorted(row.partition_key for row in rows) == ["atomic", "savepoint"], ended.err
