"""The number of queries per page doesn't grow with the amount of data."""

from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime

import pytest
from django.contrib.contenttypes.models import ContentType
from django.db import connections
from django.test.utils import CaptureQueriesContext

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    PERMISSIONS,
    QUEUES,
    RUN,
    add,
    add_failed,
    add_worker,
    all_urls,
    confirmation,
    fill,
    get_page,
    history_url,
    job_url,
    lookup_url,
    queue_url,
    tenant_url,
)
from tests.contract.jobs import job, put
from tests.queues.batches.helpers import Tasks
from vtrr_django import get_queue
from vtrr_django.admin.queues.batch_members import MAX_LISTED
from vtrr_django.models import (
    CompletedJob,
    FailedJob,
    QueueState,
    WorkerSighting,
)

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite")]

MAX_QUERIES = 15
MANY = MAX_QUERIES + 1
EXPLAINING = 6
"""The further queries of a page that explains why a tenant's jobs are waiting."""


@pytest.fixture
def few_queries(store):
    """A context manager that limits the queries to all databases, and yields their SQL."""
    ContentType.objects.get_for_models(QueueState, FailedJob, CompletedJob)  # Fill the cache.

    @contextmanager
    def check(extra=0):
        queries = []
        with ExitStack() as stack:
            captures = [CaptureQueriesContext(connections[one]) for one in store.databases]
            for capture in captures:
                stack.enter_context(capture)
            yield queries
        queries += [query["sql"] for capture in captures for query in capture]
        assert len(queries) <= MAX_QUERIES + extra, "\n".join(queries)

    return check


@pytest.fixture
def client(staff, settings):
    settings.SESSION_ENGINE = "django.contrib.sessions.backends.db"  # Its queries count too.
    return staff(*PERMISSIONS)


@pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")
def test_every_page(queue, client, few_queries):
    fill(queue)
    tenants = [f"tenant-{n}" for n in range(MANY)]
    put(queue.engine, *tenants * 2)
    put(queue.engine, *tenants, delay=3600)
    queue.lease(MANY, "w")
    queue.measure("w")

    for key in tenants:
        add_failed(queue.config.database, queue.name, partition_key=key, error_class=key)
    unknown = [
        queue_url(queue, "partition", key=" no Body"),
        queue_url(queue, "jobs", "scheduled", partition=" no Body"),
        queue_url(queue, "jobs", "leased", partition=" no Body", worker="w"),
    ]

    for url in [*all_urls(queue), queue_url(queue, "purge"), lookup_url("tenant"), *unknown]:
        # A tenant's page for all queues lists both ready and scheduled jobs.
        extra = EXPLAINING + 3 if url == tenant_url("acme") else EXPLAINING * ("/job/" in url)
        with few_queries(extra + queue.config.reliable_enqueue):  # That counts the unsent jobs.
            response = client.get(url)
        assert response.status_code == 200, url
        assert "vtrr-trouble" not in response.text or url == QUEUES, url


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_overview_with_many_queues(store, settings, client, few_queries):
    removed, *names = (store.new_name() for _ in range(MANY + 1))
    settings.VTRR = {"QUEUES": dict.fromkeys([removed, *names], store.settings())}
    for name in [removed, *names]:
        put(get_queue(name).engine, "acme")
    for name in names[:5]:
        get_queue(name).pause("acme")
    settings.VTRR = {"QUEUES": dict.fromkeys(names, store.settings())}

    with few_queries():
        page = get_page(client, QUEUES)

    assert page.texts(".vtrr-queues th a") == names
    assert (len(page.select(".vtrr-is-paused")), len(page.select(".vtrr-is-bad"))) == (5, MANY - 5)
    assert removed in page.one(".vtrr-trouble").text


@pytest.mark.slow
def test_search_among_many_tenants(queue, client, few_queries, limits):
    limits(tenants=500)  # The engine counts tenants in batches of this size.
    put(queue.engine, *(f"tenant-{n:03}" for n in range(520)))

    with few_queries():
        assert "tenant-519" in get_page(client, queue_url(queue, q="tenant-519")).links


@pytest.fixture
def other_queues(queue, settings):
    settings.VTRR = {"QUEUES": settings.VTRR["QUEUES"] | {f"q-{n}": {} for n in range(MANY)}}


def test_queue_with_an_idle_worker(store, queue, other_queues, client, few_queries):
    put(queue.engine, "acme", "globex")
    store.advance(queue.name, 3600)
    add_worker(queue, "worker-9", 3600)
    WorkerSighting.objects.update(seen_at=datetime.now(UTC))

    with few_queries():
        assert "worker-9" in get_page(client, queue_url(queue)).one(".vtrr-note").text


def test_scheduled_jobs_with_many_priorities(queue, client, few_queries):
    jobs = [job("acme", priority=n - 100, delay=3600.0 + n) for n in range(201)]
    queue.engine.enqueue(jobs, {})
    after = queue.jobs("scheduled", partition_key="acme").next
    url = queue_url(queue, "jobs", "scheduled", partition="acme", after=after)

    with few_queries():
        assert jobs[60].id in client.get(url).text


def test_job_with_relatives_in_other_queues(queue, other_queues, client, few_queries):
    [parent] = put(get_queue(f"q-{MANY - 1}").engine, "acme")
    [live] = put(queue.engine, "acme", parent_id=parent)
    [row] = add_failed("default", queue.name, parent_id=parent)
    for job_id in (live, row.id):
        add_failed("default", "q-1", MANY, parent_id=job_id)

    for url in (job_url(queue, live), job_url(queue, row.id), history_url(row)):
        with few_queries(EXPLAINING * (url == job_url(queue, live))):
            assert parent in get_page(client, url).links


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
@pytest.mark.stores("postgres")
def test_batch_with_pending_and_failed_jobs(queue, client, few_queries):
    batch, _ = Tasks(queue).batch("fail", *["ok"] * 3 * MAX_LISTED)
    assert queue.fail(queue.lease(1)[0], "no")

    with few_queries(EXPLAINING + 3):  # The stages take two, and the pending jobs one.
        assert "Estimated" in get_page(client, queue_url(queue, "batch", batch)).text


@pytest.mark.stores("postgres")  # Unlike SQLite, it needs a query for its clock.
def test_completed_job_with_relatives(queue, client, few_queries):
    alias = queue.config.database
    [parent] = add_failed(alias, queue.name)
    [job] = add(CompletedJob, alias, queue.name, parent_id=parent.id)
    [child] = add(CompletedJob, alias, queue.name, parent_id=job.id)

    with few_queries():
        assert {parent.id, child.id} <= get_page(client, job_url(queue, job.id)).links.keys()


def test_history_lists_do_not_count_rows(queue, client, few_queries):
    for model in (FailedJob, CompletedJob):
        add(model, queue.config.database, queue.name, MANY)
        add(model, queue.config.database, "other")

    for url in (
        *(FAILED, f"{FAILED}?q=upload", f"{FAILED}?failed_at__year=2026", f"{FAILED}?q=job-1"),
        *(f"{COMPLETED}?queue={queue.name}", f"{COMPLETED}?task=shop.tasks.upload"),
    ):
        with few_queries() as queries:
            assert client.get(url).status_code == 200
        assert not [sql for sql in queries if "COUNT(" in sql]


def test_bulk_action_pages(queue, client, few_queries, small_chunks):
    add_failed("default", queue.name, MANY)
    with few_queries():
        data = confirmation(client, "requeue", "?q=acme")
    url = client.post(RUN, data).url
    with few_queries():
        get_page(client, url)
    client.post(url, {"stop": "1"})
    with few_queries():
        get_page(client, url)
