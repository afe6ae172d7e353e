"""The database is down, while Redis has a backlog of jobs that need it."""

import pytest

from tests.combinations import combinations
from tests.logins import new_login
from tests.relay import Link
from vtrr_django.models import StoreSighting

pytestmark = pytest.mark.stores("postgres", slow=["mariadb"])
both_runners = pytest.mark.parametrize("runner", ["celery", "vtrr_worker"])
both_databases_and_runners = combinations(
    ("postgres", "celery"),
    ("mariadb", "vtrr_worker"),
    store=["postgres", "mariadb"],
    runner=["celery", "vtrr_worker"],
)

WAITING = "Jobs need the database, so this worker waits for it."
RETRY, NO_RETRIES = ({"RETRY": {"max_retries": count}} for count in (3, 0))


def let_workers_try(site):
    """Wait until the workers have tried to reach the database many more times."""
    before = site.relay.connections
    site.until(lambda: site.relay.connections >= before + 12)


@both_databases_and_runners
def test_the_backlog_waits_for_the_database(make_site, runner):
    site = make_site(runner, uploads=NO_RETRIES)
    site.enqueue("pass", range(-40, 0))  # After these, vtrr_worker leases many jobs at once.
    site.enqueue("query", range(30))
    with site.database_down():
        site.worker()
        site.until(lambda: WAITING in site.log() or len(site.starts()) > 45)
        let_workers_try(site)
        assert site.starts() == list(range(-40, 1))
    site.wait_for_ends(range(1, 30))
    assert site.log().count(WAITING) == 1
    assert site.log().count("Leasing jobs from queue uploads recovered") == 1
    assert site.queue.stats()["failed"] == 1


@pytest.mark.parametrize(
    ("runner", "action"), [("celery", "retry"), ("celery", "query"), ("vtrr_worker", "wrap_error")]
)
def test_idle_processes_do_not_use_up_the_retries(make_site, runner, action):
    site = make_site(runner, uploads=RETRY)
    site.worker(processes=2)
    site.worker(processes=2)
    with site.database_down():
        site.enqueue(action, ["only"])
        site.until(lambda: site.log().count(WAITING) >= 2 or len(site.starts()) > 1)
        let_workers_try(site)
        assert site.starts() == ["only"]
    site.wait_for_ends(["only"])


def test_a_process_that_replaces_another_also_waits(make_site):
    site = make_site("celery", uploads=NO_RETRIES)
    site.enqueue("query", range(3))
    with site.database_down():
        site.worker("--max-tasks-per-child=1")
        site.until(lambda: site.log().count("] ignored") >= 4 or len(site.starts()) > 1)
        assert (site.starts(), site.log().count(WAITING)) == ([0], 1)
    site.wait_for_ends([1, 2])


def test_open_connections_do_not_end_the_wait_while_new_ones_are_refused(make_site, store):
    with new_login(store.alias) as login:
        site = make_site("celery", uploads=NO_RETRIES)
        site.database |= login.settings
        with site.worker():
            site.until(
                StoreSighting.objects.using(store.alias).exists
            )  # Its maintenance has a connection.
            login.execute(postgresql="ALTER ROLE {0} NOLOGIN", mysql="ALTER USER {0} ACCOUNT LOCK")
            site.enqueue("query", range(10))
            let_workers_try(site)
            assert site.starts() == [0]
            login.execute(postgresql="ALTER ROLE {0} LOGIN", mysql="ALTER USER {0} ACCOUNT UNLOCK")
            site.wait_for_ends(range(1, 10))


def test_celerys_own_tasks_wait_too(make_site):
    site = make_site("celery", fair={})
    site.enqueue("pass", range(-40, 0))
    site.enqueue("query", range(30))
    with site.database_down():
        site.worker()
        site.until(lambda: WAITING in site.log() or len(site.starts()) > 45)
        let_workers_try(site)
        assert site.starts() == list(range(-40, 1))
    site.wait_for_ends(range(1, 30))


@both_runners
def test_a_queue_without_queries_keeps_running(make_site, runner):
    site = make_site(runner, uploads=NO_RETRIES, thumbnails={})
    site.enqueue("query", range(5))
    with site.database_down():
        site.worker()
        site.until(lambda: WAITING in site.log())
        site.enqueue("pass", range(100, 130), queue="thumbnails")
        site.wait_for_ends(range(100, 130))
        assert site.queue.depth().ready == 4


@both_databases_and_runners
def test_one_tenants_errors_stop_nobody(make_site, store, runner):
    site = make_site(runner, uploads=NO_RETRIES)
    (own := site.new_relay()).go_down(Link.cut)
    site.settings["DATABASES"] = {"own": site.database | {"HOST": "127.0.0.1", "PORT": own.port}}
    # On MariaDB, an interrupted SLEEP() sometimes returns 1 instead of raising an error.
    scan = "SELECT COUNT(*) FROM seq_1_to_9000000000 WHERE MOD(seq, 7) = 1"
    timeout, disconnect = {
        "postgres": (
            "SET LOCAL statement_timeout = 1; SELECT pg_sleep(9)",
            "SELECT pg_terminate_backend(pg_backend_pid())",
        ),
        "mariadb": (
            f"SET STATEMENT max_statement_time = 0.001 FOR {scan}",
            "KILL CONNECTION_ID()",
        ),
    }[store.name]
    site.enqueue("query", range(100, 105), "own", tenant="unreachable")
    site.enqueue("query", range(200, 205), "default", timeout, tenant="slow")
    site.enqueue("query", range(300, 305), "default", disconnect, tenant="disconnected")
    site.enqueue("query", range(10))
    site.worker()
    site.wait_for_ends(range(10))
    site.until(lambda: site.queue.stats()["failed"] == 15)
    assert "Leasing jobs" not in site.log()


@both_runners
def test_a_worker_that_is_cut_off_stops_no_other(make_site, runner):
    site = make_site(runner, uploads=RETRY)
    site.enqueue("query", range(20))
    with site.database_down():
        site.worker()
        site.until(lambda: WAITING in site.log())
        healthy = site.worker(relay=site.new_relay())
        site.wait_for_ends(range(20))
    assert WAITING not in healthy.err
