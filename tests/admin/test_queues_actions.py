"""What the buttons on the queue pages do, report and log."""

from unittest.mock import Mock

import pytest
from django.contrib.admin.models import LogEntry

from tests.admin.helpers import (
    PERMISSIONS,
    QUEUES,
    action_url,
    error_message,
    fail_jobs,
    failed_ids,
    get_page,
    ids,
    intercept,
    job_url,
    logged,
    messages,
    parse,
    post_forms,
    queue_url,
    submit,
    tenant_stats,
)
from tests.admin.html import numbers
from tests.contract.jobs import put

pytestmark = pytest.mark.stores("sqlite")


@pytest.mark.parametrize("overview", [True, False])
def test_pause_and_resume_a_queue(queue, root, overview):
    url = QUEUES if overview else queue_url(queue)
    for action in ("pause", "resume"):
        response = submit(root, get_page(root, url), action)
        assert (response.url, messages(response)) == (url, [("success",)])
        assert queue.depth().paused == (action == "pause")
    assert len(set(logged())) == 2


def test_pause_and_resume_a_tenant_in_the_table(queue, root):
    put(queue.engine, "acme")
    for action in ("pause", "resume"):
        submit(root, get_page(root, queue_url(queue)), action, within="#partitions")
        assert (tenant_stats(queue).paused, queue.depth().paused) == (action == "pause", False)


def test_action_without_effect_is_not_logged(queue, root):
    def post(action, **data):
        [(level, *_)] = messages(root.post(action_url(queue, action), data))
        return level

    for data in ({}, {"partition": "acme"}):
        levels = [post(action, **data) for action in ("resume", "pause", "pause")]
        assert levels == ["info", "success", "info"]
    for action, value in (("share", "2.5"), ("limit", "3"), ("share", ""), ("limit", "")):
        data = {"partition": "acme", action: value}
        assert [post(action, **data), post(action, **data)] == ["success", "info"]
    assert post("reclaim") == post("requeue") == post("purge") == "info"
    assert post("requeue", id="unknown") == post("cancel", id="unknown") == "info"
    assert post("cancel") == "warning"
    assert len(logged()) == 6


def test_log_shows_who_did_what_and_outlives_the_queue(queue, root, settings):
    root.post(action_url(queue, "pause"), {"partition": "acme"})
    assert root.get(LogEntry.objects.get().get_admin_url()).url == queue_url(queue)
    assert queue_url(queue, "history") in get_page(root, queue_url(queue)).urls
    settings.VTRR = {"QUEUES": {"another": {}}}

    user, message = get_page(root, queue_url(queue, "history")).texts("#change-history td")

    assert user == "root"
    assert "acme" in message


def test_reclaim(store, queue, root):
    put(queue.engine, "acme", "acme")
    queue.lease(2, "crashed")
    store.lapse(queue.name, "crashed")

    assert messages(root.post(action_url(queue, "reclaim"))) == [("success", 2)]
    assert (queue.depth().ready, numbers(*logged())) == (2, [2])


def test_requeue_one_job_and_then_all(queue, root, staff):
    job_id, *others = fail_jobs(queue, 3)

    response = submit(root, get_page(root, job_url(queue, job_id)), "requeue")
    assert (response.url, messages(response)) == (job_url(queue, job_id), [("success", 1)])
    assert failed_ids() == set(others)
    assert job_id in logged()[0]

    assert queue_url(queue, "requeue") in get_page(root, QUEUES).urls
    page = get_page(root, queue_url(queue, "requeue"))
    assert (numbers(page.one("#content button").text), failed_ids()) == ([2], set(others))
    assert messages(submit(root, page, "requeue")) == [("success", 2)]
    assert (queue.depth().ready, numbers(logged()[1])) == (3, [2])
    assert queue_url(queue, "requeue") not in root.get(queue_url(queue)).text
    assert get_page(root, queue_url(queue, "requeue")).select("#content form") == []
    assert staff(*PERMISSIONS - {"requeue_jobs"}).get(page.url).status_code == 403


def test_requeue_all_stops_at_its_time_limit(queue, root, limits):
    fail_jobs(queue, 5)
    limits(requeue_chunk=2, requeue_clock=iter([0, 1, 60]).__next__)

    assert messages(root.post(action_url(queue, "requeue"))) == [("success", 4, 1)]
    assert len(failed_ids()) == 1


def test_requeue_all_skips_jobs_that_fail_again(queue, root, limits, monkeypatch):
    def requeue_and_fail(original, job_ids, call):
        requeued = original(job_ids)
        for job in queue.lease(3):
            queue.fail(job, "again")
        return requeued

    fail_jobs(queue, 3)
    limits(requeue_chunk=2, requeue_seconds=30)
    intercept(monkeypatch, "requeue", requeue_and_fail)

    assert messages(root.post(action_url(queue, "requeue"))) == [("success", 3, 3)]


def test_cancel_selected_jobs(queue, root):
    leased, selected, kept = job_ids = put(queue.engine, "acme", "acme", "acme")
    page = get_page(root, queue_url(queue, "jobs", "ready"))
    assert [box["value"] for box in page.select("input", name="id")] == job_ids
    queue.lease()

    response = submit(root, page, "cancel", id=[leased, selected, "unknown", selected])

    assert messages(response) == [("success", 1, 2)]
    assert (ids(queue.jobs("ready").jobs), queue.depth().leased) == ({kept}, 1)
    assert selected in logged()[0]


def test_cancel_a_job_from_its_page(queue, root):
    [job_id] = put(queue.engine, "acme", delay=3600)

    response = submit(root, get_page(root, job_url(queue, job_id)), "cancel")

    assert response.url == queue_url(queue, "jobs", "scheduled", partition="acme")
    assert queue.job(job_id) is None


@pytest.mark.parametrize(
    ("store", "key"),
    [("sqlite", ""), ("redis", ' a/b?c&d=%2F..🚀"><\u202e'.ljust(254, "x") + " ")],
    indirect=["store"],
    ids=["empty", "unusual"],
)
def test_tenant_page_works_for_any_key(queue, root, key):
    def tenant_settings(key):
        stats = tenant_stats(queue, key)
        return stats.paused, stats.share, stats.limit

    *job_ids, other = put(queue.engine, key, key, "other")
    url = queue_url(queue, "partition", key=key)
    assert url in get_page(root, queue_url(queue)).urls
    page = get_page(root, url)
    assert get_page(root, page.links["2"]).texts(".vtrr-id") == job_ids

    submit(root, page, "pause")
    submit(root, page, "share", share="2.5")
    submit(root, page, "limit", limit="7")
    assert (tenant_settings(key), tenant_settings("other")) == ((True, 2.5, 7), (False, 1, None))

    page = get_page(root, url)
    assert len(page.select("button", name="default")) == 3
    submit(root, page, "resume")
    submit(root, page, "share", default="1")
    submit(root, page, "limit", default="1")
    assert tenant_settings(key) == (False, 1, None)

    response = submit(root, get_page(root, page.select(".vtrr-danger")[0]["href"]))
    assert (response.url, messages(response)) == (url, [("success", 2)])
    assert ids(queue.jobs().jobs) == {other}
    assert len(logged()) == 7


def test_tenant_can_be_paused_when_the_shares_function_fails(make_queue, root):
    queue = make_queue(SHARES=Mock(side_effect=ValueError("CANARY")))

    page = get_page(root, queue_url(queue, "partition", key="acme"))
    after = get_page(root, submit(root, page, "pause").url)

    assert "SHARES" in page.texts(".vtrr-note")[0]
    assert "CANARY" not in page.html + after.html
    assert tenant_stats(queue).paused


def test_unchanged_form_keeps_the_exact_share(queue, root):
    for share in (123456.75, 0.1234567, 1_000_000, 0.000001):
        queue.set_partition("acme", share=share)
        page = get_page(root, queue_url(queue, "partition", key="acme"))
        assert messages(submit(root, page, "share"))[0][0] == "info"
        assert tenant_stats(queue).share == share


@pytest.mark.parametrize(("field", "invalid"), [("share", "1.5.1"), ("limit", "1.5")])
def test_invalid_tenant_setting_is_rejected(queue, root, field, invalid):
    queue.set_partition("acme", share=3, limit=4)
    url, before = action_url(queue, field), queue.partitions()

    for value in (invalid, "0", "nan", "1,500", "0x1", "\0", "9" * 400, "9" * 5000):
        assert field in error_message(root.post(url, {"partition": "acme", field: value})).lower()
    for tenant in ({}, {"partition": "\n"}):
        assert error_message(root.post(url, {field: 2, **tenant}))

    assert (queue.partitions(), logged()) == (before, [])


def test_purge_asks_for_confirmation(queue, root):
    put(queue.engine, "acme", "acme", "globex")
    put(queue.engine, "acme", delay=3600)
    queue.lease()

    page = get_page(root, queue_url(queue, "purge"))
    assert numbers(page.one("#content-main").text)[:3] == [3, 2, 1]
    assert queue.depth().ready == 2

    assert messages(submit(root, page)) == [("success", 3)]
    depth = queue.depth()
    assert (depth.ready, depth.scheduled, depth.leased) == (0, 0, 1)
    assert numbers(*logged()) == [3]
    assert not post_forms(get_page(root, page.url))


def test_purge_needs_the_confirmed_count(queue, root):
    put(queue.engine, "acme", "acme")

    for data in ({}, {"since": "1"}, *({"seen": seen} for seen in ("", "x", "-1", "²", "1"))):
        response = root.post(queue_url(queue, "purge"), data)
        assert messages(response) == [("warning",)]

    assert (queue.depth().ready, logged()) == (2, [])
    assert messages(submit(root, parse(response))) == [("success", 2)]


@pytest.mark.parametrize("query", [{}, {"key": "acme"}])
def test_growing_backlog_is_purged_only_with_the_checkbox(queue, root, query):
    put(queue.engine, "acme")
    page = get_page(root, queue_url(queue, "purge", **query))
    assert not page.select("input", type="checkbox")
    put(queue.engine, "acme")
    page = parse(submit(root, page))
    box = page.one("input", type="checkbox")
    assert "checked" not in box.attrs
    assert page.one("label")["for"] == box["id"]
    put(queue.engine, "acme")

    assert messages(submit(root, page, **{box["name"]: box["value"]})) == [("success", 3, 1)]
    assert queue.depth().ready == 0
