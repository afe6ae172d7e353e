"""PostgreSQL's procedures: their installation, their fallback, and what they repeat in SQL."""

import json
import random
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from uuid import uuid4

import pytest
from django.core.management import call_command
from django.db import OperationalError, connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.contract.jobs import drain, ids_of, outcome, put, take
from tests.engine_calls import finish_and_lease
from tests.races.threads import Background
from tests.races.waiting import until
from tests.store_fixtures import forget_procedures
from vtrr_django.db import procedures
from vtrr_django.db.store import Store
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.rate_bucket import Refund, Reservation, SharedBucket, Wakeup
from vtrr_django.domain.settings.rates import check_queue_rate, check_rate, stored_rate
from vtrr_django.engines.sql.procedures import source
from vtrr_django.engines.sql.procedures.source import install, prefix
from vtrr_django.models import RateBucket
from vtrr_django.models.tables import JOB, PARTITION, QUEUE
from vtrr_django.queues.limits.rate_buckets import BucketRow

pytestmark = [
    pytest.mark.stores("postgres"),
    pytest.mark.all_versions,
    pytest.mark.psycopg2,
    pytest.mark.server_side_binding,
]


@pytest.fixture
def connection(store, monkeypatch):
    monkeypatch.setattr(procedures, "_warned", set())
    with closing(connections[store.alias]) as connection:  # This resets the session.
        yield connection
    forget_procedures(connection)


def run(connection, sql, params=None):
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        return cursor.fetchall() if cursor.description else None


@contextmanager
def successful_calls(connection):
    calls = []

    def record(execute, sql, *arguments):
        result = execute(sql, *arguments)
        if sql.startswith("CALL"):
            calls.append(sql)
        return result

    with connection.execute_wrapper(record):
        yield calls


def works(engine, connection):
    """Run jobs, and return whether that used the procedures."""
    with successful_calls(connection) as calls:
        ids = put(engine, "a", "b", "a")
        assert ids_of(drain(engine)) == ids
    return bool(calls)


def warnings(caplog):
    return [one.getMessage() for one in caplog.records if one.name == "vtrr_django.queue"]


@pytest.mark.extended
@pytest.mark.usefixtures("portable")
def test_a_queue_works_until_migrate_installs_them(store, connection, caplog, monkeypatch):
    monkeypatch.setattr(procedures, "RETRY_SECONDS", 0)
    engine = store.engine()
    assert not works(engine, connection)
    [warning] = warnings(caplog)
    assert "manage.py migrate" in warning
    call_command("migrate", database=store.alias, verbosity=0)
    assert works(engine, connection)


def test_a_role_needs_no_more_than_before(store, connection, caplog):
    role, engine = f"vtrr_{uuid4().hex}", store.engine()
    routine = f"{prefix()}finish_and_lease"
    run(connection, f"CREATE ROLE {role}")
    try:
        run(
            connection,
            f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO {role}",
        )
        run(connection, f"SET ROLE {role}")
        install(store.alias)  # Some deployments run migrate with this role too.
        assert works(engine, connection)
        assert warnings(caplog) == []
        run(connection, f"RESET ROLE; REVOKE EXECUTE ON PROCEDURE {routine} FROM PUBLIC")
        run(connection, f"SET ROLE {role}")
        works(engine, connection)
        [warning] = warnings(caplog)
        assert "EXECUTE" in warning
    finally:
        run(connection, f"RESET ROLE; GRANT EXECUTE ON PROCEDURE {routine} TO PUBLIC")
        run(connection, f"DROP OWNED BY {role}; DROP ROLE {role}")


@pytest.mark.extended
def test_a_new_version_keeps_the_previous_one_and_the_latest_release(
    store, connection, monkeypatch
):
    versions = "SELECT DISTINCT left(proname, 14) FROM pg_proc WHERE proname ~ '^vtrr_'"
    released, oldest, previous = "vtrr_00000002_", "vtrr_00000001_", "vtrr_00000000_"
    # Until the procedures change after a release, the real one has the current version's prefix.
    monkeypatch.setattr(source, "_LATEST_RELEASE", released)
    with transaction.atomic(store.alias):
        run(connection, f"DROP PROCEDURE {prefix()}finish_and_lease")
        for version in (released, oldest, previous):
            run(connection, f"CREATE PROCEDURE {version}lease() LANGUAGE sql AS 'SELECT 1'")
            run(connection, f"CREATE SEQUENCE {version}commits")
        install(store.alias)
        assert {name for (name,) in run(connection, versions)} == {released, previous, prefix()}
        assert run(connection, f"SELECT to_regclass('{oldest}commits')") == [(None,)]
        transaction.set_rollback(True, store.alias)


@pytest.mark.extended
def test_they_follow_the_tables_through_the_search_path(store, connection):
    count = "SELECT count(*) FROM pg_proc WHERE pronamespace = 'other'::regnamespace"
    run(connection, "CREATE SCHEMA other; SET search_path TO other, public")
    try:
        install(store.alias)
        assert run(connection, count) == [(0,)]
        assert works(store.engine(), connection)
        run(connection, "SET search_path TO other")
        for table in connections[store.alias].introspection.django_table_names():
            if table.startswith("vtrr_django"):
                run(connection, f"CREATE TABLE {table} (LIKE public.{table} INCLUDING ALL)")
        install(store.alias)
        assert works(store.engine(), connection)
        assert run(connection, "SELECT count(*) FROM other.vtrr_django_completedjob") == [(3,)]
        run(connection, f"DROP TABLE {JOB}, {PARTITION}")  # Nothing depends on them.
        install(store.alias)
        assert run(connection, count) == [(0,)]
    finally:
        run(connection, "DROP SCHEMA other CASCADE; RESET search_path")
    assert works(store.engine(), connection)


@pytest.mark.extended
@pytest.mark.parametrize("composes", [True, False])
def test_a_wrapper_that_adds_a_statement_only_affects_its_connection(
    store, connection, caplog, composes
):
    """django-pghistory does this to pass its context to triggers."""

    def add_context(execute, sql, params, many, context):
        if sql.startswith("CALL"):
            sql = f"SELECT set_config('a.b', 'c', true); {sql}"
            if composes:
                sql, params = connection.ops.compose_sql(sql, params), None
        return execute(sql, params, many, context)

    engine = store.engine()
    with connection.execute_wrapper(add_context):
        assert not works(engine, connection)
    assert "adds a statement" in warnings(caplog)[0]
    connections[store.alias] = other = connections.create_connection(store.alias)
    try:
        assert works(engine, other)
    finally:
        other.close()
        connections[store.alias] = connection


def test_a_new_connection_without_autocommit_keeps_its_transaction(store, connection, monkeypatch):
    engine = store.engine()
    connection.close()
    monkeypatch.setitem(connection.settings_dict, "AUTOCOMMIT", False)
    put(engine, "a", "a")
    assert engine.depth().ready == 2
    connection.rollback()
    assert engine.depth().ready == 0


def test_they_read_committed_rows_whatever_the_default(store, connection):
    engine = store.engine(partition_limit=1)
    put(engine, "a", "a")

    def lease():
        run(own := connections[store.alias], "SET default_transaction_isolation TO serializable")
        with successful_calls(own) as calls, CaptureQueriesContext(own) as queries:
            return len(take(engine)), len(calls), len(queries)

    with transaction.atomic(store.alias):
        run(connection, f"UPDATE {PARTITION} SET virtual_time = virtual_time + 1")
        leasing = Background(lease)
        until(lambda: blocked(connection), "the lease to wait")
    assert leasing.result() == (1, 1, 1)


def blocked(connection):
    own = "pg_backend_pid() = ANY(pg_blocking_pids(pid))"
    return run(connection, f"SELECT count(*) FROM pg_locks WHERE NOT granted AND {own}")[0][0]


def migrate(store, table):
    """Lock a table for longer than a procedure waits."""
    sql = f"BEGIN; LOCK {table}; SELECT pg_sleep(3); COMMIT"
    return Background(lambda: run(connections[store.alias], sql))


@pytest.mark.extended
def test_a_table_that_is_locked_after_the_commit_hides_no_lease(store, connection):
    engine = store.engine(cost="runtime")
    ids = put(engine, "a", "b")
    acks = [outcome(OutcomeKind.ACK, take(engine)[0])]
    call = partial(finish_and_lease, engine, acks, 1, worker_id="w")
    with transaction.atomic(store.alias):
        run(connection, f"SELECT FROM {QUEUE} FOR UPDATE")
        leasing = Background(call)
        until(lambda: blocked(connection) == 1, "the lease to wait")
        migration = migrate(store, QUEUE)
        until(lambda: blocked(connection) == 2, "the migration to wait")
    migration.result()
    done, leased = leasing.result()
    assert (done, ids_of(leased)) == ([True], ids[1:])


@pytest.mark.extended
def test_a_table_that_is_locked_after_the_commit_fails_no_enqueue(store, connection):
    engine, migration = store.engine(), migrate(store, PARTITION)
    locks = f"SELECT 1 FROM pg_locks WHERE relation = '{PARTITION}'::regclass"
    until(lambda: run(connection, locks), "the migration's lock")
    ids = put(engine, "a", "a")
    migration.result()
    assert ids_of(drain(engine)) == ids


@pytest.mark.extended
def test_a_locked_tenant_is_waited_for_once_and_avoided_until_it_is_free(store, connection):
    engine, waits = store.engine(cost="runtime"), []
    put(engine, "locked")
    acks = [outcome(OutcomeKind.ACK, take(engine)[0])]

    def record_timeouts(execute, sql, *arguments):
        with connection.connection.cursor() as cursor:
            cursor.execute("SHOW lock_timeout")
            [timeout] = cursor.fetchone()
        try:
            return execute(sql, *arguments)
        except OperationalError:
            waits.append(sql[:4] if sql.startswith("CALL") else timeout)
            raise

    with closing(connections.create_connection(store.alias)) as holder:
        run(holder, f"BEGIN; SELECT FROM {PARTITION} FOR UPDATE")
        with connection.execute_wrapper(record_timeouts):
            assert engine.finish(acks) == [True]
            works(engine, connection)
        run(holder, "COMMIT")
    assert waits == ["CALL", "250ms"]
    engine.reclaim()
    with successful_calls(connection) as calls:
        take(engine)
    assert len(calls) == 1


def test_rates_are_parsed_alike(connection):
    given = ["5/s", "0.5/m", "3/7s", "1,000,000/s", "7/1.5h burst 2", "1/ms", "2/d", "3/w burst 9"]
    texts = [check_rate(text, "").text for text in given]
    for text in [*texts, "", "0/s", "1/0s", "1/s burst 0", "1/99w", "9999999/s", "fast"]:
        rate = stored_rate(text)
        [(parsed,)] = run(connection, f"SELECT {prefix()}parse_rate(%s)", [text])
        assert parsed == (rate and [rate.interval, rate.burst]), text


@pytest.mark.extended
@pytest.mark.parametrize("share", [None, 3.0])
@pytest.mark.parametrize("text", ["10/s burst 6", "10/s burst 6 by weight"])
def test_a_bucket_changes_alike(store, connection, share, text):
    """The procedure's time is frozen, and moved by the test."""
    rng, rate = random.Random(1), check_queue_rate(text, "")
    row, bucket, now, open_ = BucketRow("b", Store(store.alias)), SharedBucket(), 10**15, []
    source = "SELECT pg_get_functiondef(%s::regproc)"
    [(original,)] = run(connection, source, [f"{prefix()}now"])

    def freeze(execute, sql, params, many, context):
        clock = Store(store.alias).dialect.clock
        return execute(sql.replace(clock, str(now)), params, many, context)

    run(connection, original.replace("clock_timestamp()", "statement_timestamp()"))
    try:
        with connection.execute_wrapper(freeze):
            for number in range(400):
                now += rng.choice([0, 1000, 30_000, 90_000, 90_000, 1_500_000])
                queue = rng.choice("aab")
                request = Reservation(id=str(number), queue=queue, rate=rate, wanted=4, share=share)
                request = replace(request, share=1.0) if share and queue == "a" else request
                reserved = row.reserve(request)
                assert reserved == request.reserve(bucket, now)
                open_ += [(request, reserved[0])] if reserved[0] and number % 20 else []
                if open_ and rng.random() < 0.8:
                    request, count = open_.pop(0)
                    used = rng.randint(0, count) * rate.cost(3)
                    assert row.settle(request, used) == request.settle(bucket, now, used)
                if number % 7 == 0:
                    row.refund(refund := Refund(rate, [(30_000, 1), (150_000, 2)]))
                    refund.apply(bucket, 0)
                    own = rng.choice([None, bucket.wakeup_at])
                    stamp, delay = Wakeup(2_000_000, own).apply(bucket, now)
                    assert row.claim_wakeup(2.0, own) == (stamp, delay / 1e6)
    finally:
        run(connection, original)
    stored = RateBucket.objects.using(store.alias).get().state
    assert json.loads(stored) == json.loads(json.dumps(vars(bucket)))
