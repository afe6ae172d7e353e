"""Erasing a tenant from its page."""

import pytest

from tests.admin.helpers import (
    PERMISSIONS,
    fail_jobs,
    failed_ids,
    get_page,
    live_ids,
    log_in,
    logged,
    messages,
    queue_url,
    submit,
)
from tests.admin.html import numbers
from tests.contract.jobs import put
from vtrr_django import StoreUnavailable

pytestmark = pytest.mark.stores("sqlite")

REQUIRED = {"view_queuestate", "steer_queues", "requeue_jobs", "purge_queues"}


def erase_links(client, queue, key):
    page = get_page(client, queue_url(queue, "partition", key=key))
    return [url for url in page.urls if url.startswith(queue_url(queue, "erase"))]


def test_confirming_erases_and_logs_only_the_key_and_counts(queue, staff, settings):
    settings.VTRR = settings.VTRR | {"TENANT_NAMES": {"acme": "Jane Doe"}}
    client = staff(*REQUIRED)
    fail_jobs(queue, 1)
    *_, kept = put(queue.engine, "acme", "acme", "globex")
    [url] = erase_links(client, queue, "acme")
    page = get_page(client, url)
    assert len(live_ids()) == 3

    response = submit(client, page)

    assert (messages(response), response.url) == ([("success", 2, 0, 1)], queue_url(queue))
    assert (live_ids(), failed_ids()) == ({kept}, set())
    [entry] = logged(user=client.user)
    assert (numbers(entry), "acme" in entry, "Jane" in entry) == ([2, 0, 1], True, False)


@pytest.mark.extended
def test_every_permission_and_a_csrf_token_are_required(queue, staff):
    ids = put(queue.engine, "acme")
    url, data = queue_url(queue, "erase", key="acme"), {"partition": "acme"}
    for missing in REQUIRED:
        client = staff(*PERMISSIONS - {missing})
        assert client.get(url).status_code == client.post(url, data).status_code == 403
        assert missing == "view_queuestate" or not erase_links(client, queue, "acme")
    client = log_in(staff(*REQUIRED).user, enforce_csrf_checks=True)
    assert client.post(url, data).status_code == 403
    assert (live_ids(), logged()) == (set(ids), [])


def test_a_tenant_is_required(queue, root):
    ids, url = put(queue.engine, ""), queue_url(queue, "erase")
    assert erase_links(root, queue, "") == []
    for data in ({}, {"key": "", "partition": ""}):
        assert root.get(url, data).status_code == root.post(url, data).status_code == 404
    assert live_ids() == set(ids)


def test_an_unfinished_erasure_returns_to_the_confirmation(queue, root, monkeypatch):
    monkeypatch.setattr("vtrr_django.admin.queues.erase.ERASE_SECONDS", 0)
    fail_jobs(queue, 1)
    put(queue.engine, "acme")
    url = queue_url(queue, "erase", key="acme")

    response = root.post(url, {"partition": "acme"})
    assert (messages(response), response.url) == ([("warning", 1, 0, 0)], url)

    put(queue.engine, "acme")
    queue.resume("acme")
    queue.lease(1)
    assert messages(root.post(url, {"partition": "acme"})) == [("warning", 1, 0, 0, 1)]


def test_it_waits_for_other_queues_and_names_them(make_queues, root):
    api, files = make_queues({}, {})
    put(files.engine, "acme", "acme")
    [running] = files.lease(1)

    def erase():
        response = root.post(queue_url(api, "erase"), {"partition": "acme"}, follow=True)
        [message] = response.context["messages"]
        assert (message.level_tag, files.name in str(message)) == ("warning", True)
        return str(message)

    assert "Partly erased" in erase()
    put(api.engine, "acme")
    files.ack(running)
    assert api.lease(1) == []
    assert "Erased from this queue. Deleted jobs: 1 waiting" in erase()
    assert (api.partitions(), files.depth().ready) == ([], 1)


def test_an_outage_is_shown_and_logged_without_its_text(queue, root, monkeypatch):
    def fail(key):
        raise StoreUnavailable("simulated outage 42")

    monkeypatch.setattr(queue.engine, "erase", fail)
    response = root.post(queue_url(queue, "erase"), {"partition": "acme"})
    assert messages(response) == [("error", 42)]
    assert [numbers(entry) for entry in logged()] == [[]]
