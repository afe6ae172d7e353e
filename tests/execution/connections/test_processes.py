"""How many connections a real worker uses, and whether its jobs get working ones."""

import json
import uuid
from contextlib import ExitStack

import pytest
import redis

from tests import launcher, services
from tests.execution.connections import jobs, sessions
from tests.management.manage import call_worker, environment
from tests.races.waiting import until
from tests.relay import Relay
from vtrr_django.models import CompletedJob, FailedJob

pytestmark = [pytest.mark.extended, pytest.mark.stores("postgres")]

SETTINGS = "tests.execution.connections.project.settings"
IDLE_TIMEOUT = {"options": "-c idle_session_timeout=400"}
OWN_CONNECTIONS = 6  # Three shared ones, the listener, renewals and maintenance.


class Site:
    """A queue, and worker processes whose connections can be counted."""

    def __init__(self, queue, folder, vtrr, stack):
        self.queue, self.folder = queue, folder
        self._vtrr, self._stack, self._name = vtrr, stack, uuid.uuid4().hex
        self._tasks = {}
        self.started = folder / "started"
        self.started.mkdir()

    def enqueue(self, function, count, *args):
        if function not in self._tasks:
            self._tasks[function] = self.queue.task(function)
        self._tasks[function].queue("a", [{"args": list(args)}] * count)

    def worker(self, *arguments, env=None, **options):
        env = self._environment(**options) | (env or {})
        self.process = self._stack.enter_context(call_worker(*arguments, env=env))

    def celery_worker(self, env=None, **options):
        command = (
            "-m",
            "celery",
            "-A",
            "tests.execution.connections.project.celery",
            "worker",
            "-P",
            "solo",
        )
        process = launcher.start(*command, env=self._environment(**options) | (env or {}))
        self.process = self._stack.enter_context(process)

    def _environment(self, **options):
        if "pool" in options:
            services.need_package("psycopg_pool")
        options = json.dumps({"application_name": self._name, **options})
        return environment(self._vtrr, {"VTRR_TEST_OPTIONS": options}, SETTINGS)

    def wait_for_starts(self, count):
        until(lambda: len(list(self.started.iterdir())) >= count, lambda: self.process.err)

    def finish(self, count):
        """Let waiting jobs end, wait for ``count`` jobs, and return the reasons of failed ones."""
        (self.folder / "go").touch()
        completed, failed = (
            model.objects.using(self.queue.config.database) for model in (CompletedJob, FailedJob)
        )
        until(lambda: failed.exists() or completed.count() >= count, lambda: self.process.err)
        return list(failed.values_list("reason", flat=True))

    def connections(self):
        return jobs.query(
            f"SELECT count(*) FROM pg_stat_activity WHERE application_name = '{self._name}'"
        )


@pytest.fixture
def make_site(make_queue, tmp_path, settings):
    with ExitStack() as stack:
        yield lambda **config: Site(make_queue(**config), tmp_path, settings.VTRR, stack)


@pytest.fixture
def site(make_site):
    return make_site()


def test_jobs_that_do_not_query_hold_no_connection(site):
    site.enqueue(jobs.sleep_then_query, 30, 0.1)  # At most eight of these threads keep theirs.
    site.enqueue(jobs.wait, 30, str(site.started))
    site.worker("--concurrency=30", env={"VTRR_TEST_RECEIVER": "1"})
    site.wait_for_starts(30)
    until(lambda: site.connections() <= OWN_CONNECTIONS + 8, "connections to close", 10)
    assert site.finish(60) == []


@pytest.mark.slow
def test_hundreds_of_jobs_run_at_once(site):
    site.enqueue(jobs.wait, 300, str(site.started))
    site.worker("--concurrency=300")
    site.wait_for_starts(300)
    assert site.connections() <= OWN_CONNECTIONS
    assert site.finish(300) == []


@pytest.mark.slow
@pytest.mark.stores("redis")
@pytest.mark.service("postgres")
@pytest.mark.disrupts_store  # Other tests' connections would be counted.
def test_threads_share_their_redis_connections(site):
    site.enqueue(jobs.wait, 200, str(site.started))
    site.worker("--concurrency=200")
    site.wait_for_starts(200)
    assert site.finish(200) == []
    with redis.Redis.from_url(site.queue.config.options["URL"]) as client:
        assert len(client.client_list()) <= OWN_CONNECTIONS + 3  # The test has some too.


@pytest.mark.parametrize("options", [{}, pytest.param({"pool": True}, marks=pytest.mark.slow)])
def test_a_job_can_query_after_the_server_has_closed_idle_connections(site, options):
    site.enqueue(jobs.sleep_then_query, 1, 0)
    site.enqueue(jobs.sleep_then_query, 1, 0.7)
    site.worker(**IDLE_TIMEOUT, **options)
    assert site.finish(2) == []


@pytest.mark.slow
def test_a_celery_job_can_query_after_the_server_has_closed_idle_connections(make_site):
    site = make_site(CELERY_QUEUE="celery")
    site.celery_worker(**IDLE_TIMEOUT)
    assert site.finish(1) == []


@pytest.mark.parametrize(
    "options", [{"pool": {"min_size": 2, "timeout": 5}}, pytest.param({}, marks=pytest.mark.slow)]
)
def test_async_jobs_leave_no_connections_open(site, options):
    site.enqueue(jobs.query_in_threads, 4)
    site.enqueue(jobs.query_in_the_loop, 8)
    site.worker(env={"DJANGO_ALLOW_ASYNC_UNSAFE": "1"}, **options)
    assert site.finish(12) == []
    until(lambda: site.connections() <= OWN_CONNECTIONS, "connections to close", 10)
    assert "ResourceWarning" not in site.process.err


@pytest.mark.slow
def test_jobs_wait_for_a_busy_pool_for_longer_than_its_timeout(site):
    site.enqueue(jobs.query_then_sleep, 500, 0.1)
    site.worker("--concurrency=500", pool={"min_size": 2, "max_size": 10, "timeout": 2})
    assert site.finish(500) == []
    assert site.connections() <= OWN_CONNECTIONS + 10


@pytest.mark.slow
def test_an_exhausted_pool_times_out_jobs_but_not_the_worker(make_site):
    site = make_site(LEASE_SECONDS=1.5)
    site.enqueue(jobs.query_then_wait, 10, str(site.started))
    site.worker("--concurrency=10", pool={"min_size": 2, "timeout": 2})
    failed = FailedJob.objects.using("postgres")
    until(lambda: failed.count() == 8, lambda: site.process.err, 30)
    assert all("couldn't get a connection" in reason for reason in site.finish(2))
    completed = CompletedJob.objects.using("postgres").values_list("timeouts", flat=True)
    until(lambda: completed.count() == 2, lambda: site.process.err)
    assert list(completed) == [0, 0]


@pytest.mark.stores("postgres", "mariadb")
@pytest.mark.service("postgres")
@pytest.mark.parametrize("runner", ["vtrr_worker", "celery"])
def test_a_job_does_not_see_another_tenants_session(store, make_site, runner):
    env = {"VTRR_TEST_IMPORTS": json.dumps([store.alias])}
    with sessions.stored_function(store.alias):
        if runner == "celery":
            site = make_site(CELERY_QUEUE="celery", DRAIN_SECONDS=30)
            site.celery_worker(env=env)
        else:
            site = make_site()
            task = site.queue.task(sessions.import_rows)
            for tenant in ("acme", "globex"):
                task.queue(tenant, [{"args": [store.alias]}] * 10)
            site.worker(env=env)
        assert site.finish(20) == []


@pytest.mark.stores("postgres", "mariadb")
@pytest.mark.service("postgres")
def test_a_drain_needs_no_further_session_for_jobs_that_make_no_query(store, make_site):
    """Celery closes the connection after each job, so saving the next outcome needs one."""
    site = make_site(CELERY_QUEUE="celery", DRAIN_SECONDS=30)
    with Relay.to_service(store.name) as relay:
        was_reset = relay.trap("DISCARD ALL", action=lambda link: None)
        site.celery_worker(env={"VTRR_TEST_IMPORTS": "[]", **relay.environment})
        assert site.finish(20) == []
        assert not was_reset.is_set()
        assert relay.connections < 20 + 15  # Starting up and the background threads need some.


@pytest.mark.stores("postgres", "redis")
@pytest.mark.service("postgres")
@pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
@pytest.mark.parametrize("reuse", ["", "100"], ids=["default", "CELERY_DB_REUSE_MAX"])
@pytest.mark.parametrize("tasks", ["1", "2"])
def test_a_job_gets_the_session_that_celerys_hook_has_prepared(make_site, tasks, reuse):
    env = {"VTRR_TEST_IMPORTS": '["postgres"]', "VTRR_TEST_PREPARED_TASKS": tasks}
    with sessions.stored_function("postgres"):
        site = make_site(CELERY_QUEUE="celery", DRAIN_SECONDS=30)
        site.celery_worker(env=env | ({"VTRR_TEST_REUSE_MAX": reuse} if reuse else {}))
        assert site.finish(20) == []


def test_the_query_log_is_cleared_after_each_job(site):
    site.enqueue(jobs.check_query_log, 3)
    site.worker()
    assert site.finish(3) == []
