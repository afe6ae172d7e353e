"""The search of all queues, and a tenant's page for all queues."""

import pytest

from tests.admin.helpers import (
    QUEUES,
    add_failed,
    both_engines,
    fail_jobs,
    get_page,
    job_url,
    lookup_url,
    post_forms,
    queue_url,
    submit,
    tenant_url,
)
from tests.contract.jobs import put
from vtrr_django import get_queue
from vtrr_django.admin.markup import plain_name

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def other(queue, settings):
    """A second queue. Its name is also a part of these pages' URLs."""
    queues = settings.VTRR["QUEUES"] | {"all": {}}
    settings.VTRR = {"QUEUES": queues, "TENANT_NAMES": {"42": "Globex Inc"}}
    return get_queue("all")


def matches(client, text):
    return [link["href"] for link in get_page(client, lookup_url(text)).select(".vtrr-matches a")]


@both_engines
def test_tenant_page_has_each_queue_and_the_next_jobs(queue, other, staff):
    put(queue.engine, "aaa")
    ready = put(queue.engine, *["acme"] * 6)
    scheduled = put(queue.engine, "acme", delay=3600)
    queue.pause("acme")
    other.pause()

    page = get_page(staff("view_queuestate"), tenant_url("acme"))

    assert [row.texts("td")[:6] for row in page.select("#queues tbody tr")] == [
        ["No workers", "Paused", "", "6", "1", "0"],
        ["Paused", "Idle", "", "0", "0", "0"],
    ]
    assert page.one(".vtrr-jobs").urls == [job_url(queue, one) for one in ready[:5] + scheduled]
    assert "see the rest" in page.text
    assert page.texts(".vtrr-jobs .vtrr-state") == ["Blocked"] * 6
    assert page.text.count("jobs are paused") == 6
    assert page.links["6"] == queue_url(queue, "jobs", "ready", partition="acme")
    assert "Failed jobs" not in page.links
    assert not post_forms(page)


@pytest.mark.parametrize("key", ["../a b/<i>&c=%2F ", ""])
def test_find_and_resume_a_tenant(queue, other, root, key):
    job_id, _ = put(other.engine, key, "acme")
    other.pause(key)
    form = get_page(root, QUEUES).one("#content form", role="search")

    url = root.get(form["action"], {"q": key or "no tenant"}).url
    page = get_page(root, url)

    assert page.texts(".vtrr-id") == [job_id]
    assert url in get_page(root, page.links[other.name]).urls
    assert submit(root, page, "resume").url == url
    assert not other.partitions(key)[0].paused


def test_search_finds_tenants_by_key_or_name(queue, other, root):
    put(other.engine, "42")
    other.ack(*other.lease())
    other.measure()
    put(queue.engine, "acme 2", "not acme")
    put(other.engine, "acme", "acme 2")
    add_failed("default", other.name, partition_key="former")

    assert matches(root, " acme") == [tenant_url("acme"), tenant_url("acme 2")]
    assert root.get(lookup_url("BEX")).url == tenant_url("42")
    assert root.get(lookup_url("former")).url == tenant_url("former")
    assert plain_name("acme") in get_page(root, lookup_url("acem")).text


def test_search_is_limited_but_finds_an_exact_key(queue, root, limits):
    limits(lookup_tenants=2, lookup_listed=2)
    put(queue.engine, *["ab"] * 3, "ac", "ac", "a")

    assert matches(root, "a") == [tenant_url("a"), tenant_url("ab")]
    assert "More tenants match" in get_page(root, lookup_url("a")).text


@both_engines
def test_search_finds_a_job_in_any_queue(queue, other, root):
    [failed] = fail_jobs(queue, 1)
    [ready] = put(other.engine, "acme")
    for one in (queue, other):
        put(one.engine, "42", id="42", given_id=True)

    assert root.get(lookup_url(failed)).url == job_url(queue, failed)
    assert root.get(lookup_url(f" {ready} ")).url == job_url(other, ready)
    assert matches(root, "42") == [job_url(queue, "42"), job_url(other, "42"), tenant_url("42")]


def test_invalid_input_matches_nothing(queue, root):
    put(queue.engine, "acme")
    for text in ("\0", "\n", "x" * 256):
        page = get_page(root, lookup_url(text))
        assert "No matching" in page.text
        assert not page.select(".vtrr-trouble")
        assert root.get(tenant_url(text)).status_code == 404
    assert root.get(lookup_url("")).url == QUEUES


def test_search_requires_the_view_permission(queue, staff):
    assert staff("view_failedjob").get(lookup_url("acme")).status_code == 403
