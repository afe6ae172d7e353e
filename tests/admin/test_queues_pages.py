"""The overview and the page of a queue: statistics, status and the tenant table."""

from datetime import UTC, datetime, timedelta
from unittest.mock import ANY

import pytest
from django.db import connection

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    QUEUES,
    action_url,
    add,
    add_failed,
    add_worker,
    both_engines,
    fill,
    get_page,
    queue_url,
)
from tests.admin.html import numbers
from tests.contract.jobs import put, take
from vtrr_django import get_queue
from vtrr_django.admin.markup import plain_name
from vtrr_django.models import (
    CompletedJob,
    Partition,
    QueueSample,
    QueueTotals,
    WorkerSighting,
)

pytestmark = pytest.mark.stores("sqlite")

# Notes have no CSS class of their own, so the first keyword that matches identifies each one.
NOTE_KEYWORDS = {
    "no worker": "vtrr_worker --queue",
    "unknown task": "import",
    "held back": "limit",
    "reclaim": "reclaim",
    "paused": "paused",
}


def status(client, queue):
    """Return the colour and the kinds of notes, which must agree on both pages."""

    def read(element):
        colour = element.select(".vtrr-state")[0].classes[1:] or ["ok"]
        kinds = [
            next((kind for kind, word in NOTE_KEYWORDS.items() if word in note.lower()), note)
            for note in element.texts(".vtrr-note")
            if note not in element.texts("#partitions .vtrr-note")
        ]
        return [colour[0].removeprefix("vtrr-is-"), *kinds]

    overview = read(get_page(client, QUEUES).one(".vtrr-queues"))
    # Only the queue's own page lists paused tenants.
    assert read(get_page(client, queue_url(queue))) in (overview, [*overview, "paused"])
    return overview


def notes(client, queue):
    return get_page(client, queue_url(queue)).texts(".vtrr-note")


def tenants(page):
    return page.texts("#partitions tbody th")


def test_a_queue_of_make_fair_needs_a_celery_worker(queue, root, hold_for):
    hold_for(queue)
    put(queue.engine, "acme")
    [note] = notes(root, queue)
    assert "-Q images" in note
    assert "make_fair()" in note


@both_engines
def test_statistics(queue, root):
    fill(queue)
    put(queue.engine, *["globex"] * 4)
    put(queue.engine, *["acme"] * 3, delay=3600)
    add_failed("default", queue.name)
    add(CompletedJob, "default", queue.name, 2)
    queue.set_partition("acme", share=3, limit=2)
    queue.pause("globex")
    minute = datetime.now(UTC).replace(second=0, microsecond=0)
    for ago, count in ((55, 41), (70, 5000)):
        at = minute - timedelta(minutes=ago)
        QueueSample.objects.create(queue=queue.name, at=at, completed=count)
    add_worker(queue, "worker-8")
    add_worker(queue, "stopped", 120)
    counts = ["5", "4", "1", "2", "42"]  # Ready, scheduled, leased, failed, recently completed.

    row = get_page(root, QUEUES).one(".vtrr-queues tbody")
    assert row.links[queue.name] == queue_url(queue)
    assert queue.config.engine in row.one("th").text
    assert (row.texts(".vtrr-n")[:5], row.texts(".vtrr-n")[-1]) == (counts, "2")
    assert numbers(row.one(".vtrr-spark desc").text) == [42, 1, 41]

    page = get_page(root, queue_url(queue))
    facts = page.texts(".vtrr-facts dd")
    assert (facts[:5], numbers(facts[-1])[0]) == (counts, 2)
    assert page.one(".vtrr-facts").urls == [
        *(queue_url(queue, "jobs", state) for state in ("ready", "scheduled", "leased")),
        *(f"{base}?queue={queue.name}" for base in (FAILED, COMPLETED)),
    ]
    assert len(page.select("figure svg", role="img")) == len(page.select("details table")) == 4
    rows = {one.one("th").text: one for one in page.select("section tbody tr")}
    assert rows["acme"].texts(".vtrr-n") == ["1", "4", "1 / 2", ANY, "–", "4 / 1"]
    _, acme = get_page(root, page.links["Fairness"]).select("#partitions tbody tr")
    assert acme.texts(".vtrr-n") == ["1", "3", ANY, "100 % / 100 %", ANY]
    assert rows.keys() >= {"worker-7", "worker-8"}
    assert [name for name, one in rows.items() if one.select(".vtrr-is-paused")] == ["globex"]
    assert [name for name, one in rows.items() if one.select(".vtrr-is-idle")] == ["stopped"]

    page = get_page(root, queue_url(queue, "partition", key="acme"))
    assert page.texts(".vtrr-facts dd")[:4] == ["1", "4", "1", "3"]
    facts = dict(zip(page.texts(".vtrr-facts dt"), page.texts(".vtrr-facts dd"), strict=True))
    assert [numbers(facts[name]) for name in ("Failed jobs", "Retries")] == [[1], [4]]
    for base in (FAILED, COMPLETED):
        assert f"{base}?queue={queue.name}&partition=acme" in page.urls


@pytest.mark.extended
def test_charts_have_a_legend_with_one_tenant_or_none(queue, root):
    def legends():
        page = get_page(root, queue_url(queue))
        return [chart.texts(".vtrr-legend li") for chart in page.select("figure")]

    assert [len(legend) for legend in legends()] == [1, 2, 2, 2]
    fill(queue)
    QueueSample.objects.update(ready=1, waiting='{"acme": 1}')
    assert [len(legend) for legend in legends()] == [1, 2, 2, 2]
    assert legends()[0] == ["acme"]


def test_backlog_chart_includes_jobs_enqueued_since_the_last_sample(queue, root):
    queue.measure()
    put(queue.engine, "acme", "acme", "globex")

    chart = get_page(root, queue_url(queue)).select("figure")[0]

    assert chart.one(".vtrr-top").text == "3 jobs"
    assert chart.texts(".vtrr-legend li") == ["acme", "globex"]


def test_invalid_urls_are_not_found(queue, root):
    pages = ("", "partition/", "jobs/ready/", "job/x/", "purge/", "history/", "do/pause/")
    for url in (
        *(f"{QUEUES}unknown/{page}" for page in pages),
        *(queue_url(queue, "partition", key=key) for key in ("\n", "x" * 256, "\0")),
        f"{QUEUES}default_2F/change/",
        queue_url(queue, "jobs", "completed"),
        action_url(queue, "explode"),
    ):
        assert root.get(url).status_code == 404, url


def test_ready_jobs_need_a_worker_unless_the_queue_is_paused(queue, root):
    assert status(root, queue) == ["ok"]
    put(queue.engine, *["acme"] * 3)
    add_worker(queue, "stopped", 120)
    assert status(root, queue) == ["bad", "no worker"]
    assert 3 in numbers(*notes(root, queue))
    queue.pause()
    assert status(root, queue) == ["paused", "paused"]
    queue.resume()
    add_worker(queue, "running")
    assert status(root, queue) == ["ok"]


@both_engines
def test_scheduled_jobs_need_a_worker_once_they_are_due(store, queue, root):
    put(queue.engine, "acme", delay=3600)
    assert status(root, queue) == ["ok", "no worker"]
    store.advance(queue.name, 3601)
    assert status(root, queue) == ["bad", "no worker"]


def test_no_worker_is_needed_within_health_max_wait(make_queue, root):
    queue = make_queue(HEALTH_MAX_WAIT=600)
    put(queue.engine, "acme")
    assert status(root, queue) == ["ok"]


def test_tenant_at_its_limit_needs_a_worker_only_for_its_leases(make_queue, root):
    queue = make_queue(MAX_CONCURRENCY=3, RESERVE=2)
    put(queue.engine, "acme", "acme")
    assert len(take(queue.engine, 2)) == 1

    assert status(root, queue) == ["bad", "held back", "no worker", "reclaim"]
    add_worker(queue, "running")
    assert status(root, queue) == ["paused", "held back"]


def test_jobs_without_a_partition_row_need_a_worker(queue, root):
    """This happens when a process dies right after it enqueues a job."""
    put(queue.engine, "acme", "globex")
    queue.pause("acme")
    Partition.objects.filter(partition_key="globex").delete()

    assert status(root, queue) == ["bad", "no worker"]


def test_worker_with_an_unknown_task_is_reported_for_a_minute(queue, root):
    put(queue.engine, "acme")
    assert queue.worker(worker_id="old").run_burst().snoozed == 1
    queue.measure("old")
    assert status(root, queue) == ["ok", "unknown task"]

    QueueTotals.objects.update(unknown_at=datetime.now(UTC) - timedelta(minutes=2))
    assert status(root, queue) == ["ok"]


def test_idle_worker_is_reported_when_jobs_have_waited(store, queue, root, settings):
    def is_reported():
        return any("worker-9" in note for note in notes(root, queue))

    settings.VTRR = {"QUEUES": {queue.name: {}, "another": {}}}
    put(queue.engine, "acme")
    add_worker(queue, "worker-9", 90)
    WorkerSighting.objects.update(seen_at=datetime.now(UTC))
    assert not is_reported()
    store.advance(queue.name, 90)
    assert is_reported()

    add_worker(get_queue("another"), "worker-9")
    WorkerSighting.objects.filter(queue="another").update(holding=1)
    assert not is_reported()
    WorkerSighting.objects.filter(queue="another").delete()
    queue.pause("acme")
    assert not is_reported()


def test_paused_tenants_with_ready_jobs_are_listed(queue, root):
    def note():
        found = get_page(root, queue_url(queue)).one(".vtrr-note")
        return found.texts("bdi"), numbers(found.text)

    put(queue.engine, *["acme"] * 3, *"abcde")
    add_worker(queue, "running")
    queue.pause("without jobs")
    queue.pause("acme")
    assert note() == (["acme"], [3])
    for key in "abcd":
        queue.pause(key)
    assert note() == (["acme", "a", "b"], [2, 7])


def test_tenants_are_searched_by_prefix_with_the_exact_match_first(queue, root):
    put(queue.engine, "acme", "acme 2", "acme 2", "not acme")
    assert tenants(get_page(root, queue_url(queue, q="acme"))) == ["acme", "acme 2"]


@pytest.mark.extended
def test_tenants_are_sorted(queue, root):
    put(queue.engine, "c", "c", "c")
    queue.lease()
    put(queue.engine, "a")
    put(queue.engine, "b", "b", "b")
    queue.set_partition("a", share=9)

    for order, expected, reverse in (
        ("invalid", "bca", "ready"),
        ("key", "abc", "-key"),
        ("-key", "cba", "key"),
        ("-leased", "cab", "leased"),
        ("share", "bca", "-share"),
        ("oldest", "bac", "-oldest"),
    ):
        page = get_page(root, queue_url(queue, o=order))
        assert tenants(page) == list(expected), order
        direction = "ascending" if reverse.startswith("-") else "descending"
        header = page.one("th", **{"aria-sort": direction})
        assert header.urls == [f"{queue_url(queue, o=reverse)}#partitions"]


def test_tenants_are_paginated(queue, root):
    keys = [f"tenant-{n:02}" for n in range(51)]
    put(queue.engine, *keys)

    first = get_page(root, queue_url(queue, o="-key", p="invalid"))

    assert tenants(first) == keys[:0:-1]
    assert 51 in numbers(first.one(".vtrr-pages").text)
    assert tenants(get_page(root, first.one(".vtrr-pages").links["2"])) == keys[:1]


def test_tenant_beyond_the_limit_is_found_by_its_full_key(queue, root, limits):
    limits(tenants=2)
    put(queue.engine, *"aaabbc")

    page = get_page(root, queue_url(queue))

    assert tenants(page) == ["a", "b"]
    assert 2 in numbers(page.one("#partitions .vtrr-note").text)
    assert tenants(get_page(root, queue_url(queue, q="c"))) == ["c"]
    assert tenants(get_page(root, queue_url(queue, q="\n"))) == []


def test_spaces_around_a_tenant_key(queue, root, limits):
    _, plain, padded = put(queue.engine, "a", "acme", "acme ")
    limits(tenants=1)

    for typed, job_id, shown in (("\tacme ", plain, "acme"), ("acme ", padded, "acme␣")):
        jobs = get_page(root, queue_url(queue, "jobs", "ready", partition=typed))
        assert jobs.texts(".vtrr-id") == [job_id]
        tenants = get_page(root, queue_url(queue, q=typed)).texts("#partitions tbody th")
        assert tenants[0].replace(" ", "") == shown


def test_mistyped_tenant_key(queue, root):
    put(queue.engine, "acme")

    for url in (
        queue_url(queue, q="Acme"),
        queue_url(queue, "partition", key="acme "),
        queue_url(queue, "jobs", "ready", partition="acem"),
    ):
        assert f"Did you mean “{plain_name('acme')}”?" in get_page(root, url).html
    known = get_page(root, queue_url(queue, "jobs", "leased", partition="acme"))
    assert not known.select(".vtrr-note")


def test_pages_keep_the_requests_connection(queue, root, monkeypatch):
    """Middleware may have set its role or search path. A health check would replace an old one."""
    get_page(root, QUEUES)
    before = connection.connection
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", 60)
    monkeypatch.setattr(connection, "close_at", 0)
    for url in (QUEUES, queue_url(queue)):
        get_page(root, url)
        assert connection.connection is before
