"""URLs, test data, and ways to use the admin that don't depend on its wording."""

import itertools
from datetime import UTC, datetime, timedelta
from urllib.parse import urlencode, urlsplit

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.contrib.messages import get_messages
from django.test import Client
from django.urls import reverse

from tests.admin.html import Page, numbers
from tests.contract.jobs import put
from vtrr_django import Queue
from vtrr_django.admin.links import quote_job_id
from vtrr_django.models import CompletedJob, FailedJob, Job, WorkerSighting
from vtrr_django.queues.requeue import Requeue

QUEUES = "/admin/vtrr_django/queuestate/"
FAILED = "/admin/vtrr_django/failedjob/"
COMPLETED = "/admin/vtrr_django/completedjob/"
RUN = f"{FAILED}run/"

TASK = "shop.tasks.upload"
NOW = datetime(2026, 11, 30, 12, tzinfo=UTC)
JSON = {"accept": "application/json"}
BULK_ACTIONS = ("requeue", "copy", "discard")
VIEW_PERMISSIONS = {"view_queuestate", "view_failedjob", "view_completedjob"}
PERMISSIONS = VIEW_PERMISSIONS | {"see_payloads", "steer_queues", "requeue_jobs", "purge_queues"}

# The permission that each action of the queue pages requires.
QUEUE_ACTIONS = {
    "pause": "steer_queues",
    "resume": "steer_queues",
    "pause_task": "steer_queues",
    "resume_task": "steer_queues",
    "reclaim": "steer_queues",
    "configure": "steer_queues",
    "requeue": "requeue_jobs",
    "cancel": "purge_queues",
    "stop": "purge_queues",
    "force_stop": "purge_queues",
    "run_now": "steer_queues",
    "cancel_batch": "purge_queues",
    "purge": "purge_queues",
    "purge_task": "purge_queues",
}

# The internal names that the limits fixture overrides.
LIMITS = {
    "filter_choices": "vtrr_django.admin.history.filters.MAX_CHOICES",
    "bulk_chunk": "vtrr_django.admin.bulk.chunks.CHUNK_SIZE",
    "bulk_seconds": "vtrr_django.admin.bulk.chunks.REQUEST_SECONDS",
    "bulk_rows_scanned": "vtrr_django.admin.bulk.chunks.MAX_ROWS_SCANNED",
    "bulk_poll_interval": "vtrr_django.admin.bulk.chunks.POLL_INTERVAL",
    "bulk_lock_timeout": "vtrr_django.admin.bulk.chunks.LOCK_TIMEOUT",
    "confirmation_max_age": "vtrr_django.admin.bulk.confirmation.MAX_AGE",
    "autostart_max_age": "vtrr_django.admin.bulk.views.AUTOSTART_MAX_AGE",
    "history_per_page": "vtrr_django.admin.history.model_admin.HistoryAdmin.list_per_page",
    "history_listed": "vtrr_django.admin.history.pagination.WINDOW_SIZE",
    "history_scanned": "vtrr_django.admin.history.pagination.MAX_SCANNED",
    "history_looked_up": "vtrr_django.admin.history.pagination.MAX_LOOKED_UP",
    "history_queues_merged": "vtrr_django.admin.history.pagination.MAX_MERGED",
    "history_queues": "vtrr_django.admin.history_queries.MAX_QUEUES",
    "requeue_chunk": "vtrr_django.queues.requeue._CHUNK",
    "requeue_seconds": "vtrr_django.admin.queues.actions.REQUEUE_SECONDS",
    "requeue_clock": "vtrr_django.admin.queues.actions.monotonic",
    "grouped": "vtrr_django.admin.queues.tasks.MAX_GROUPED",
    "groups": "vtrr_django.admin.queues.tasks.MAX_GROUPS",
    "purge_count_seconds": "vtrr_django.admin.queues.purge.COUNT_SECONDS",
    "purge_seconds": "vtrr_django.admin.queues.purge.PURGE_SECONDS",
    "purge_checksums": "vtrr_django.admin.queues.purge.MAX_CHECKSUMS",
    "purge_clock": "vtrr_django.admin.queues.purge.monotonic",
    "purge_page": "vtrr_django.queues.by_task.pages.PAGE_SIZE",
    "task_resume_seconds": "vtrr_django.admin.queues.actions.RESUME_SECONDS",
    "run_chunk": "vtrr_django.queues.run_now._CHUNK_SIZE",
    "search_page": "vtrr_django.queues.reports.job_search.PAGE_SIZE",
    "search_pages": "vtrr_django.queues.reports.job_search.MAX_PAGES",
    "search_characters": "vtrr_django.queues.reports.job_search.MAX_CHARACTERS",
    "search_matches": "vtrr_django.queues.reports.job_search.MAX_MATCHES",
    "planned": "vtrr_django.admin.queues.retries.MAX_PLANNED",
    "task_page": "vtrr_django.queues.by_task.pages.PAGE_SIZE",
    "paused_pages": "vtrr_django.queues.reports.paused_jobs.MAX_PAGES",
    "running_searched": "vtrr_django.admin.queues.job_list.MAX_SEARCHED",
    "running_per_search": "vtrr_django.admin.queues.job_list.MAX_PER_PAGE",
    "tenants": "vtrr_django.admin.queues.queue_detail.MAX_TENANTS",
    "lookup_tenants": "vtrr_django.admin.queues.lookup.MAX_TENANTS",
    "lookup_listed": "vtrr_django.admin.queues.lookup.MAX_LISTED",
    "workers": "vtrr_django.admin.queues.queue_detail.MAX_WORKERS",
    "redis_scan_pages": "vtrr_django.engines.redis.orphans._PAGES",
}

both_engines = pytest.mark.stores("sqlite", "redis")


def on_databases(*, slow=False):
    """Parametrize the ``alias`` fixture. With ``slow``, only SQLite runs in ``make test``."""
    params = ["default"]
    for alias in ("postgres", "mariadb"):
        marks = [pytest.mark.service(alias), pytest.mark.django_db(databases=["default", alias])]
        params.append(pytest.param(alias, marks=[*marks, pytest.mark.slow] if slow else marks))
    return pytest.mark.parametrize("alias", params, indirect=True)


# URLs


def queue_url(queue, page="detail", *args, **query):
    url = reverse(f"admin:vtrr_django_queuestate_{page}", args=[queue.name, *args])
    return f"{url}?{urlencode(query)}" if query else url


def tenant_url(key):
    return reverse("admin:vtrr_django_queuestate_tenant", query={"key": key})


def lookup_url(text):
    return reverse("admin:vtrr_django_queuestate_lookup", query={"q": text})


def action_url(queue, action, task=TASK):
    if action == "purge_task":
        return queue_url(queue, action, task=task)
    return queue_url(queue, "purge") if action == "purge" else queue_url(queue, "do", action)


def job_url(queue, job_id):
    return queue_url(queue, "job", quote_job_id(job_id))


def history_url(row, page="change"):
    base = FAILED if isinstance(row, FailedJob) else COMPLETED
    return f"{base}{quote(f'{row.queue}:{row.id}')}/{page}/"


def all_urls(queue):
    """Return a URL for each kind of read-only page. The queue needs a job in every state."""
    rows = [
        model.objects.using(queue.config.database).filter(queue=queue.name).first()
        for model in (FailedJob, CompletedJob)
    ]
    ready, leased = (queue.jobs(state).jobs[0] for state in ("ready", "leased"))
    return [
        QUEUES,
        queue_url(queue),
        queue_url(queue, tab="fairness"),
        tenant_url(ready.partition_key),
        queue_url(queue, "partition", key=ready.partition_key),
        *(queue_url(queue, "jobs", state) for state in ("ready", "scheduled", "leased")),
        queue_url(queue, "jobs", "leased", worker=leased.worker_id),
        queue_url(queue, "retries"),
        queue_url(queue, "tasks"),
        queue_url(queue, "search", partition=ready.partition_key),
        queue_url(queue, "search", q=ready.id),
        *(job_url(queue, job.id) for job in (ready, leased, *rows)),
        queue_url(queue, "history"),
        FAILED,
        COMPLETED,
        *(history_url(row, page) for row in rows for page in ("change", "history")),
    ]


# Requests


class AdminClient(Client):
    """A client that drops unread messages before a POST, so tests needn't follow redirects."""

    def post(self, *args, **kwargs):
        self.cookies.pop("messages", None)
        return super().post(*args, **kwargs)


def log_in(user, **options):
    client = AdminClient(**options)
    client.force_login(user)
    client.user = user
    return client


def parse(response, status=200):
    """Return the page of a response, and check that it has no unsafe markup."""
    assert response.status_code == status, response.request["PATH_INFO"]
    page = Page(response.text)
    assert page.unsafe == []
    page.url = response.wsgi_request.get_full_path()
    return page


def get_page(client, url, status=200):
    return parse(client.get(url), status)


def post_forms(page):
    return [form for form in page.select("#content form", method="post") if form.select("button")]


def submit(client, page, action="", within="#content", **fields):
    """Submit the one POST form whose URL ends with ``action``."""
    forms = page.select(f"{within} form", method="post")
    [form] = [one for one in forms if action_path(one).rstrip("/").endswith(action)]
    return client.post(form.attrs.get("action", page.url), form.fields | fields)


def action_path(form):
    return urlsplit(form.attrs.get("action", "")).path


def form_data(client, queue, action, **data):
    """Return the data that a button sends, including what its confirmation page adds."""
    if action in ("purge", "purge_task") or (action == "requeue" and not data.get("id")):
        url = action_url(queue, action, data.get("task", TASK)).replace("/do/", "/")
        for form in post_forms(get_page(client, url)):
            data |= form.fields
    return data


def open_and_confirm(client, queue, page, **query):
    """Open a confirmation page, and click its button."""
    return submit(client, get_page(client, queue_url(queue, page, **query)))


def confirm_run(client, page, button=0):
    """Click a button on the page that confirms "Run now"."""
    return submit(client, page, plan=page.select("#content button")[button]["value"])


def messages(response):
    """Return each message as a tuple of its level and the numbers in it."""
    return [(one.level_tag, *numbers(str(one))) for one in get_messages(response.wsgi_request)]


def error_message(response):
    """Return the text of the only message, which must be an error."""
    [message] = get_messages(response.wsgi_request)
    assert message.level_tag == "error"
    return str(message)


def logged(**filters):
    """Return the messages in the admin's log, oldest first."""
    return [entry.change_message for entry in LogEntry.objects.filter(**filters).order_by("pk")]


# Bulk actions


def choose(client, action, query="", rows=None):
    """Choose a bulk action for some rows, or for all that match the query."""
    data = {"action": action, "index": 0, "select_across": int(rows is None)}
    selected = [1] if rows is None else [row.pk for row in rows]
    return client.post(FAILED + query, data | {"_selected_action": selected})


def confirmation(client, action, query="", rows=None):
    """Return the form data that confirms a bulk action."""
    [form] = post_forms(parse(choose(client, action, query, rows)))
    return form.fields


def start(client, action, query="", rows=None):
    """Confirm a bulk action, which processes its first batch."""
    return client.post(RUN, confirmation(client, action, query, rows))


def finish(client, response):
    """Continue a bulk action until it redirects to the list, and return that response."""
    for _ in range(200):
        if not response.url.startswith(RUN):
            return response
        response = client.post(response.url)
    raise AssertionError("The bulk action did not finish.")


def run(client, action, query="", rows=None):
    """Run a whole bulk action and return its messages."""
    return messages(finish(client, start(client, action, query, rows)))


def intercept(monkeypatch, method, wrapper):
    """Route a queue's operation through ``wrapper(original, ids, number_of_the_call)``."""
    owner, method = (Requeue, "_chunk") if method == "requeue" else (Queue, method)
    original, calls = getattr(owner, method), itertools.count(1)

    def replacement(*arguments, **options):
        *first, job_ids = arguments
        return wrapper(lambda some: original(*first, some, **options), job_ids, next(calls))

    monkeypatch.setattr(owner, method, replacement)


# Data

_job_numbers = itertools.count(100_000)


def add(model, alias, queue, count=1, **fields):
    """Add rows to the history and return them, oldest first."""
    values = {
        "queue": queue,
        "partition_key": "acme",
        "task_name": TASK,
        "payload": '{"args": [], "kwargs": {}}',
        "created_at": NOW - timedelta(minutes=3),
        "ready_at": NOW - timedelta(minutes=2),
        "claimed_at": NOW - timedelta(minutes=1),
        "failed_at" if model is FailedJob else "completed_at": NOW,
        "runtime": 1.5,
    }
    if model is FailedJob:
        values |= {"error_class": "shop.Broken", "reason": "it broke", "traceback": "File x"}
    create = model.objects.using(alias).create
    return [create(**{"id": f"job-{next(_job_numbers)}"} | values | fields) for _ in range(count)]


def add_failed(alias, queue, count=1, **fields):
    return add(FailedJob, alias, queue, count, **fields)


def ids(rows):
    return {row.id for row in rows}


def failed_ids(alias="default"):
    return ids(FailedJob.objects.using(alias))


def live_ids(alias="default"):
    return ids(Job.objects.using(alias))


def fail_jobs(queue, count):
    """Enqueue jobs in an empty queue, fail them, and return their ids."""
    job_ids = put(queue.engine, *["acme"] * count)
    for job in queue.lease(count):
        assert queue.fail(job, "no such file")
    queue.archive()
    return job_ids


def add_retries(queue, *tenants, delay=3600, reason="no such file", **fields):
    """Add a waiting retry for each tenant to a queue without ready jobs, and return their ids."""
    job_ids = put(queue.engine, *tenants, **fields)
    while jobs := queue.lease(len(job_ids)):
        for job in jobs:
            assert queue.retry(job, delay=delay, reason=OSError(reason))
    return job_ids


def fill(queue, tenant="acme", worker="worker-7", reason="no such file", **fields):
    """Add a job in each state. All but the scheduled one have failed an earlier attempt."""
    put(queue.engine, *[tenant] * 4, **fields)
    put(queue.engine, tenant, delay=3600, **fields)
    for job in queue.lease(4, worker):
        assert queue.retry(job, reason=ValueError(reason))
    completed, failed, _ = queue.lease(3, worker)
    assert queue.ack(completed, runtime=3.0)
    assert queue.fail(failed, ValueError(reason), runtime=1.0)
    queue.archive()
    queue.measure(worker)


def add_worker(queue, worker_id, seconds_ago=0):
    at = datetime.now(UTC) - timedelta(seconds=seconds_ago)
    WorkerSighting.objects.create(queue=queue.name, worker_id=worker_id, started_at=at, seen_at=at)


def tenant_stats(queue, key="acme"):
    [found] = queue.partitions(key)
    return found
