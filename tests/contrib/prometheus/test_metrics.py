"""The Prometheus metrics, view and collector."""

from base64 import b64encode
from typing import Any

import pytest
from django.contrib.auth.models import Permission, User
from django.test import Client, RequestFactory
from django.urls import path
from prometheus_client import CollectorRegistry, generate_latest

import vtrr_django.contrib.prometheus
from tests.api.signing import SECRET
from tests.contract.jobs import put
from tests.contrib.prometheus.conftest import OPENMETRICS, scrape
from tests.races.waiting import until
from vtrr_django.contrib.prometheus import VTRRCollector
from vtrr_django.queues.stats.histogram import BOUNDS
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")

urlpatterns = [
    path("metrics/", vtrr_django.contrib.prometheus.metrics),
    path("public/", vtrr_django.contrib.prometheus.public_metrics),
]


@pytest.mark.stores("redis")
def test_an_unused_queue_is_there_with_zeros(make_queue):
    queue, found = make_queue(), scrape()
    of_it = {name: value for (name, labels), value in found.samples.items()}
    assert of_it.pop("vtrr_store_up") == of_it.pop("vtrr_figures_up") == 1
    del of_it["vtrr_queue_state"]
    assert sum(found.by("state", "vtrr_queue_state").values()) == 1
    assert set(of_it.values()) == {0}
    assert set(found.by("queue", "vtrr_jobs_ready")) == {queue.name}


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_gauges(queue):
    put(queue.engine, "a", "a", "b")
    put(queue.engine, "c", delay=3600)
    queue.lease()
    queue.pause()
    found = scrape()

    def value(name: str) -> float:
        return found.value(name, queue=queue.name)

    assert value("vtrr_jobs_ready") == 2
    assert value("vtrr_jobs_scheduled") == 1
    assert value("vtrr_jobs_leased") == 1
    assert value("vtrr_partitions_waiting") == 2
    assert value("vtrr_queue_paused") == 1
    assert value("vtrr_oldest_wait_seconds") > 0
    assert value("vtrr_workers_alive") == 0
    queue.resume()
    queue.measure("me")
    found = scrape()
    assert value("vtrr_queue_paused") == 0
    # The process that leased by hand is a worker too.
    assert value("vtrr_workers_alive") == 2


def test_counters(store, make_queue):
    queue = make_queue(MAX_TIMEOUTS=1, COMPLETED_RETENTION=0, FAILED_RETENTION=0)
    put(queue.engine, *"abcdefgh")
    ended, failed, again, later, back, gone, lost, _ = queue.lease(8, "crashed")
    assert queue.ack(ended)
    assert queue.fail(failed, "no")
    assert queue.retry(again, 3600)
    assert queue.snooze(later, 3600)
    assert queue.release(back)
    assert queue.ack(gone)
    assert not queue.ack(gone)
    assert queue.ack(lost)
    store.lapse(queue.name, "crashed")
    assert queue.reclaim() == 1
    queue.measure()
    # The counters don't depend on the history.
    store.age(queue.name)
    queue.prune()
    samples = scrape().samples.items()
    assert {name: value for (name, _), value in samples if name.endswith("_total")} == {
        "vtrr_leases_total": 8,
        "vtrr_jobs_completed_total": 3,
        "vtrr_jobs_failed_total": 2,
        "vtrr_jobs_retried_total": 1,
        "vtrr_jobs_snoozed_total": 1,
        "vtrr_leases_released_total": 1,
        "vtrr_leases_reclaimed_total": 1,
        "vtrr_acks_refused_total": 1,
        "vtrr_task_completed_total": 3,
        "vtrr_task_failed_total": 2,
        "vtrr_task_retried_total": 1,
    }


def test_waits_and_runs_are_histograms(queue):
    put(queue.engine, *"abc")
    jobs = queue.lease(3)
    for job, runtime in zip(jobs, (0.004, 0.012, 1e6), strict=True):
        assert queue.ack(job, runtime=runtime)
    queue.measure()
    found = scrape()
    runs = {
        labels: value
        for (name, labels), value in found.samples.items()
        if name == "vtrr_job_run_seconds_bucket"
    }
    by_bound = {float(dict(labels)["le"]): value for labels, value in runs.items()}
    assert list(by_bound) == [*BOUNDS, float("inf")]
    assert [by_bound[bound] for bound in (0.005, 0.01, 0.02, BOUNDS[-1], float("inf"))] == [
        *(1, 1, 2, 2, 3)
    ]
    assert found.value("vtrr_job_run_seconds_sum", queue=queue.name) == pytest.approx(1000000.016)
    assert found.value("vtrr_job_run_seconds_count", queue=queue.name) == 3
    assert found.value("vtrr_job_wait_seconds_count", queue=queue.name) == 3


# -- the view ------------------------------------------------------------------------------


@pytest.fixture
def client(db, settings):
    settings.ROOT_URLCONF = __name__
    return Client()


@pytest.mark.django_db
def test_queues_of_a_database_are_counted_at_once(settings, django_assert_max_num_queries):
    settings.VTRR = {"QUEUES": {f"queue-{n}": {} for n in range(20)}}
    with django_assert_max_num_queries(1 + 3 * 20) as seen:
        generate_latest(VTRRCollector())  # type: ignore[arg-type]
    counting = [one for one in seen.captured_queries if "vtrr_django_job" in one["sql"]]
    assert len(counting) == 1


@pytest.mark.parametrize(
    ("accept", "kind"),
    [
        ("", "text/plain; version=0.0.4"),
        ("*/*", "text/plain; version=0.0.4"),
        (OPENMETRICS, "application/openmetrics-text; version=1.0.0"),
    ],
)
def test_the_scraper_chooses_the_format(client, accept, kind):
    response = client.get("/public/", headers={"accept": accept})
    assert response.headers["content-type"].startswith(kind)
    assert response.text.endswith("# EOF\n") == ("openmetrics" in kind)
    assert "no-store" in response.headers["cache-control"]


@pytest.fixture
def login_required(settings):
    settings.MIDDLEWARE = [
        *settings.MIDDLEWARE,
        "django.contrib.auth.middleware.LoginRequiredMiddleware",
    ]


def test_the_public_view_is_read_only_and_needs_no_login(client, login_required):
    assert client.head("/public/").status_code == 200
    assert client.post("/public/").status_code == 405


@pytest.mark.parametrize(
    ("secret", "password", "status"),
    [
        (None, None, 403),
        (None, "", 403),
        (SECRET, None, 403),
        (SECRET, SECRET[:-1], 403),
        (SECRET, SECRET, 200),
        (["new", SECRET], SECRET, 200),
    ],
)
def test_a_scraper_needs_the_secret(client, settings, login_required, secret, password, status):
    settings.VTRR = {"SECRET": secret}
    credentials = b64encode(f"vtrr:{password}".encode()).decode()
    headers = {} if password is None else {"authorization": f"Basic {credentials}"}
    response = client.get("/metrics/", headers=headers)
    assert (response.status_code, "vtrr_jobs_ready" in response.text) == (status, status == 200)


@pytest.mark.parametrize(
    ("is_staff", "has_permission", "status"),
    [(True, True, 200), (True, False, 403), (False, True, 403)],
)
def test_a_user_needs_the_permission(client, is_staff, has_permission, status):
    user = User.objects.create(username="ann", is_staff=is_staff)
    if has_permission:
        user.user_permissions.add(Permission.objects.get(codename="view_queuestate"))
    client.force_login(user)
    response = client.get("/metrics/")
    assert (response.status_code, "vtrr_jobs_ready" in response.text) == (status, status == 200)


# -- the collector ---------------------------------------------------------------------------


def test_registering_asks_no_store():
    """No database is allowed in this test."""
    registry = CollectorRegistry(auto_describe=True)
    registry.register(VTRRCollector())
    with pytest.raises(ValueError, match="Duplicated"):
        registry.register(VTRRCollector())


@pytest.mark.django_db
def test_it_works_in_any_registry(settings):
    settings.VTRR = {"QUEUES": {"first": {}, "second": {}}}
    registry = CollectorRegistry()
    registry.register(VTRRCollector([vtrr_django.get_queue("second")]))
    assert registry.get_sample_value("vtrr_store_up", {"queue": "second"}) == 1
    assert b"first" not in generate_latest(registry)
    assert registry.restricted_registry(["vtrr_jobs_ready"]).collect()


@pytest.mark.django_db
def test_invalid_settings_raise(settings):
    settings.VTRR = {"QUEUES": {"first": {"ENGIN": "orm"}}}
    with pytest.raises(vtrr_django.ConfigurationError, match="ENGIN"):
        vtrr_django.contrib.prometheus.metrics(RequestFactory().get("/"))


# -- secrets -----------------------------------------------------------------------------------


def test_arguments_and_secrets_are_not_shown(make_queue, settings):
    queue = make_queue(RETRY=None)
    settings.VTRR = {**settings.VTRR, "SECRET": "CANARY-secret", "METRICS_TENANTS": 100}

    def explode(self: Any, text: str) -> None:
        raise ValueError(text)

    task = queue.task(explode)
    for _ in range(3):
        task.enqueue("CANARY-argument", partition_key="acme")
    run_jobs(queue, max_jobs=1)
    queue.lease()
    queue.measure()
    found = scrape()
    assert found.value("vtrr_jobs_failed_total", queue=queue.name) == 1
    assert found.value("vtrr_partition_ready", queue=queue.name, partition="acme") == 1
    assert "CANARY" not in found.text


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_startable_jobs_leave_out_those_that_must_wait(make_queue):
    queue = make_queue(PARTITION_LIMIT={"limited": 3}, PARTITION_RATE={"slow": "1/h burst 4"})

    def startable():
        return scrape().value("vtrr_jobs_startable", queue=queue.name)

    queue.put_all([{"task": "t", "partition_key": key} for key in ["limited", "slow"] * 10])
    assert startable() == 3 + 4
    queue.lease(2)
    assert startable() == 2 + 3
    queue.lease(10)
    put(queue.engine, *["paused", "throttled", "free"] * 10)
    queue.pause("paused")
    queue.throttle(60, "throttled")
    assert startable() == 10
    for block in (queue.pause, lambda: queue.throttle(60)):
        block()
        assert startable() == 0
        queue.resume()


def test_startable_jobs_follow_the_queues_rate(make_queue):
    queue = make_queue(RATE="1/h burst 3")
    put(queue.engine, *"ab" * 5)
    for expected in (3, 2, 1, 0):
        assert scrape().value("vtrr_jobs_startable", queue=queue.name) == expected
        queue.lease()


@pytest.mark.stores("sqlite", "redis")
def test_a_due_job_is_startable_without_a_worker(queue):
    put(queue.engine, "a", delay=0.01)
    until(lambda: scrape().value("vtrr_jobs_startable", queue=queue.name) == 1, "the due time")
    assert queue.depth().ready == 0
