"""A job gets a database session as fresh as a request's, unless its own tenant used it last."""

import os
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

import pytest
from django.db import OperationalError, connections, transaction
from django.db.backends.signals import connection_created

from tests import services
from tests.execution.connections import sessions
from tests.pgbouncer import pgbouncer
from tests.races.roles import Note
from tests.relay import Link, Relay
from vtrr_django import current_tenant
from vtrr_django.db import session_reset
from vtrr_django.models import FailedJob
from vtrr_django.signals import job_finished
from vtrr_django.testing import run_jobs
from vtrr_django.worker import Worker

pytestmark = pytest.mark.stores("postgres")

every_database = pytest.mark.stores("sqlite", "postgres", "mariadb")
TENANTS = ["acme", "globex", "initech"]
POOL = {"min_size": 1, "max_size": 1}
with_and_without_pool = pytest.mark.parametrize("pool", [None, POOL], ids=["direct", "pool"])

query = partial(sessions.query, "postgres")


@pytest.fixture
def queue(store, make_queue):
    with stored_functions(store.databases):
        yield make_queue(RETRY=None)


@contextmanager
def stored_functions(aliases):
    with ExitStack() as stack:
        for alias in aliases:
            stack.enter_context(sessions.stored_function(alias))
        yield


@contextmanager
def configured(alias="postgres", options=None, **settings):
    """Change a database's settings for the connections that a worker opens in the block."""
    current = connections.settings[alias]
    options = {name: value for name, value in (options or {}).items() if value is not None}
    if "pool" in options:
        services.need_package("psycopg_pool")
    changed = current | settings | {"OPTIONS": current["OPTIONS"] | options}
    with patch.dict(connections.settings, {alias: changed}):
        try:
            yield
        finally:
            if "pool" in options:
                connections.create_connection(alias).close_pool()


def run_in_order(queue, steps, worker=None, **settings):
    """Run each (tenant, function) as a job of one thread. Return what they return or raise."""
    results = []

    @queue.handler
    def step(message: Note):
        try:
            results.append(steps[message.number][1]())
        except Exception as error:  # noqa: BLE001 - the test compares it
            results.append(error)

    def enqueue_next(**_):
        if (number := len(results)) < len(steps):
            key = steps[number][0]
            queue.publish(Note(number=number), **({"partition_key": key} if key else {}))

    enqueue_next()
    job_finished.connect(enqueue_next)
    try:
        with configured(queue.config.database, **settings):
            (worker or queue.worker)(max_jobs=len(steps), poll_interval=0.01).run()
    finally:
        job_finished.disconnect(enqueue_next)
    return results


def each_tenant(function):
    return [(tenant, function) for tenant in TENANTS]


def stage(alias="postgres"):
    return sessions.stage(alias, current_tenant())


def session_id():
    return query("SELECT pg_backend_pid()")[0]


def driver():
    connections["postgres"].ensure_connection()
    return connections["postgres"].connection


def failures(queue):
    return list(FailedJob.objects.using(queue.config.database).values_list("reason", flat=True))


@every_database
@pytest.mark.parametrize(
    ("function", "options"),
    [
        (sessions.import_rows, {}),
        (sessions.import_rows, {"atomic": True}),
        (sessions.import_rows_async, {}),
    ],
    ids=["plain", "atomic", "async"],
)
def test_a_job_does_not_see_another_tenants_session(store, queue, function, options):
    task = queue.task(**options)(function)
    for tenant in TENANTS:
        task.queue(tenant, [{"args": [store.alias]}] * 6)
    summary = queue.worker(concurrency=2).run_burst()
    assert (failures(queue), summary.succeeded) == ([], 18)


@pytest.mark.service("mariadb")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres", "mariadb"])
def test_every_database_that_a_job_uses_is_reset(queue):
    on_mariadb = partial(stage, "mariadb")
    steps = [("acme", lambda: stage() | on_mariadb()), ("globex", stage), ("initech", on_mariadb)]
    with sessions.stored_function("mariadb"):
        assert run_in_order(queue, steps) == [set()] * 3


@every_database
def test_a_tenant_keeps_its_session_across_jobs_that_make_no_query(store, queue):
    use = partial(stage, store.alias)
    steps = [("acme", use), ("globex", set), ("acme", use), ("globex", set), ("globex", use)]
    assert run_in_order(queue, steps) == [set(), set(), {"acme"}, set(), set()]


def test_jobs_without_a_tenant_are_kept_apart_from_tenants(queue):
    def use():
        return sessions.stage("postgres", current_tenant() or "none")

    assert run_in_order(queue, [("acme", use), (None, use), ("acme", use)]) == [set()] * 3


@every_database
def test_persistent_connections_keep_their_sessions_as_between_requests(store, queue):
    steps = each_tenant(partial(stage, store.alias))
    assert run_in_order(queue, steps, CONN_MAX_AGE=60) == [set(), {"acme"}, {"acme", "globex"}]


def test_a_worker_without_hooks_resets_sessions_too(queue):
    assert run_in_order(queue, each_tenant(stage), partial(Worker, [queue])) == [set()] * 3


@every_database
def test_run_jobs_stays_in_the_tests_transaction(store, queue):
    task = queue.task(lambda self: sessions.query(store.alias, "SELECT 1"), name="select")
    with transaction.atomic(using=store.alias):
        for tenant in TENANTS:
            task.enqueue(partition_key=tenant)
        assert run_jobs(queue).succeeded == 3


@with_and_without_pool
@pytest.mark.parametrize("health_checks", [False, True])
def test_postgresql_resets_a_session_without_reconnecting(queue, pool, health_checks):
    steps = each_tenant(lambda: (stage(), session_id()))
    results = run_in_order(queue, steps, options={"pool": pool}, CONN_HEALTH_CHECKS=health_checks)
    assert results == [(set(), results[0][1])] * 3


def test_the_threads_of_an_async_job_get_fresh_sessions_from_a_pool(queue):
    task = queue.task(sessions.import_rows_in_a_thread)
    for tenant in TENANTS:
        task.enqueue("postgres", partition_key=tenant)
    with configured(options={"pool": POOL}):
        summary = queue.worker().run_burst()
    assert (failures(queue), summary.succeeded) == ([], 3)


# Django's own pool hangs with assume_role.
@pytest.mark.parametrize(
    ("pool", "option"), [(None, "assume_role"), (None, "options"), (POOL, "options")]
)
def test_the_projects_configuration_applies_again(queue, pool, option):
    def on_connect(connection, **_):
        if current_tenant():
            query("SET work_mem TO '7MB'")

    def look_and_change():
        names = ["role", "TimeZone", "work_mem", "lock_timeout"]
        found = [query("SELECT current_setting(%s)", name)[0] for name in names]
        query(
            "SET ROLE NONE; SET TIME ZONE 'Asia/Tokyo'; SET work_mem TO 99; SET lock_timeout TO 9"
        )
        return found

    role = query("SELECT session_user")[0]
    options = {"pool": pool, "options": "-c lock_timeout=3s"}
    if option == "options":
        options["options"] += f" -c role={role}"
    else:
        options["assume_role"] = role
    connection_created.connect(on_connect)
    try:
        steps = each_tenant(look_and_change)
        results = run_in_order(queue, steps, options=options, TIME_ZONE="Europe/Paris")
    finally:
        connection_created.disconnect(on_connect)
    assert results == [[role, "Europe/Paris", "7MB", "3s"]] * 3


@with_and_without_pool
def test_prepared_statements_keep_working(queue, pool):
    def prepare():
        return [driver().execute("SELECT %s", [7], prepare=True).fetchone()[0], stage()]

    options = {"pool": pool, "server_side_binding": True, "prepare_threshold": 0}
    assert run_in_order(queue, each_tenant(prepare), options=options) == [[7, set()]] * 3


@with_and_without_pool
@pytest.mark.parametrize(
    "leave",
    [
        lambda: query("BEGIN"),
        lambda: setattr(driver(), "read_only", True),
        lambda: setattr(driver(), "isolation_level", 4),
        lambda: query("LISTEN imports; NOTIFY imports, 'acme'"),
    ],
    ids=["transaction", "read only", "isolation level", "notification"],
)
def test_a_session_that_cannot_be_reset_is_replaced(queue, pool, leave):
    def look():
        with transaction.atomic(using="postgres"):
            found = stage(), query("SHOW transaction_isolation")
        return found, list(driver().notifies(timeout=0))

    steps = [("acme", lambda: (stage(), leave())), ("globex", look)]
    assert run_in_order(queue, steps, options={"pool": pool})[1] == (
        (set(), ["read committed"]),
        [],
    )


@with_and_without_pool
def test_a_lost_connection_is_replaced_at_the_reset(queue, pool):
    ids = []

    def end_it_and_stage():
        with connections.create_connection("postgres").Database.connect(**params) as other:
            other.execute("SELECT pg_terminate_backend(%s, 5000)", ids)
        return stage()

    params = connections["postgres"].get_connection_params()
    steps = [("acme", lambda: ids.append(session_id())), ("globex", end_it_and_stage)]
    assert run_in_order(queue, steps, options={"pool": pool}) == [None, set()]


def test_a_job_that_selects_another_database_gets_a_connection_to_it(queue):
    def database():
        return query("SELECT current_database()")[0]

    def in_another():
        connection = connections["postgres"]
        connection.settings_dict = connection.settings_dict | {"NAME": "postgres"}
        return database()

    assert run_in_order(queue, [("acme", database), ("globex", in_another)])[1] == "postgres"


@pytest.mark.parametrize("method", ["ensure_connection", "connect"])
def test_a_job_that_uses_the_driver_gets_a_fresh_session(queue, method):
    def through_the_driver():
        connection = connections["postgres"]
        if connection.connection is None:
            getattr(connection, method)()
        return connection.connection.execute("SELECT to_regclass('staging')").fetchone()[0]

    assert run_in_order(queue, [("acme", stage), ("globex", through_the_driver)]) == [set(), None]


def test_a_job_can_close_the_previous_tenants_connection(queue):
    drivers = []
    steps = [
        ("acme", lambda: drivers.append(driver())),
        ("globex", lambda: connections.close_all() or drivers[0].closed),
    ]
    assert run_in_order(queue, steps) == [None, True]


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_opens_its_own_connection(queue):
    ids = []

    def query_in_a_child():
        if not (child := os.fork()):
            status = 1
            try:
                status = int(session_id() == ids[0])
            finally:
                os._exit(status)
        return os.waitpid(child, 0)[1], session_id()

    steps = [("acme", lambda: ids.append(session_id())), ("globex", query_in_a_child)]
    assert run_in_order(queue, steps)[1] == (0, ids[0])


@pytest.mark.extended
@pytest.mark.parametrize("mode", ["session", "transaction"])
def test_behind_a_pooler_a_job_reconnects_as_a_request_does(queue, tmp_path, monkeypatch, mode):
    monkeypatch.setattr(session_reset, "_behind_pooler", set())
    with pgbouncer(connections.settings["postgres"], tmp_path, mode) as pooler:
        steps = each_tenant(lambda: (driver(), stage() if mode == "session" else set()))
        results = run_in_order(queue, steps, PORT=pooler.port, options={"options": ""})
    assert [found for _, found in results] == [set()] * 3
    assert len({raw for raw, _ in results}) == 3


@pytest.mark.stores("sqlite")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
@pytest.mark.service("postgres")
class TestThroughARelay:
    """The queue is in another database, so only the jobs' connections use the relay."""

    @pytest.fixture
    def relay(self):
        with Relay.to_service("postgres") as relay, configured(PORT=relay.port):
            yield relay

    def test_a_job_that_makes_no_query_costs_no_round_trip(self, queue, relay):
        def count():
            return relay.connections, relay.round_trips

        steps = [("acme", lambda: session_id() and count()), *each_tenant(count)]
        first, *later = run_in_order(queue, steps)
        assert later == [first] * 3

    def test_a_reset_takes_the_place_of_the_health_check(self, queue, relay):
        def round_trips():
            before = relay.round_trips
            session_id()
            return relay.round_trips - before

        steps = [*each_tenant(round_trips), (TENANTS[-1], round_trips)]
        with configured(options={"options": "-c TimeZone=UTC"}):
            assert run_in_order(queue, steps)[2:] == [2, 2]

    def test_a_database_that_is_down_at_the_reset_only_fails_that_job(self, queue, relay):
        def stop_and_query():
            with relay.down(Link.cut):
                return session_id()

        steps = [
            ("acme", lambda: query("CREATE TEMPORARY TABLE staging ()")),
            ("globex", stop_and_query),
            ("initech", set),
            ("umbrella", lambda: query("SELECT to_regclass('staging')")),
        ]
        _, error, *later = run_in_order(queue, steps)
        assert isinstance(error, OperationalError)
        assert later == [set(), [None]]
