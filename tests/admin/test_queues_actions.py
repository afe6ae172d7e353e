"""What the buttons on the queue pages do, report and log."""

from unittest.mock import Mock

import pytest
from django.contrib.admin.models import LogEntry

from tests.admin.helpers import (
    PERMISSIONS,
    QUEUES,
    action_url,
    both_engines,
    error_message,
    fail_jobs,
    failed_ids,
    get_page,
    ids,
    intercept,
    job_url,
    logged,
    messages,
    open_and_confirm,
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
    assert post("configure", partition="acme") == post("reclaim") == "info"
    assert post("requeue", id="unknown") == post("cancel", id="unknown") == "info"
    assert post("requeue") == "warning"
    assert len(logged()) == 2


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

    assert messages(open_and_confirm(root, queue, "requeue")) == [("success", 4, 1)]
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

    assert messages(open_and_confirm(root, queue, "requeue")) == [("success", 3, 3)]


@pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")
def test_requeue_all_leaves_jobs_that_failed_after_its_confirmation(queue, root):
    confirmed = fail_jobs(queue, 2)
    page = get_page(root, queue_url(queue, "requeue"))
    later = fail_jobs(queue, 3)

    assert messages(submit(root, page)) == [("success", 2, 3)]
    assert ids(queue.jobs().jobs) == set(confirmed)
    assert failed_ids(queue.config.database) == set(later)


@both_engines
def test_selected_jobs_are_cancelled_after_a_confirmation(queue, root):
    payload = '{"args": ["a.pdf"], "kwargs": {}}'
    job_ids = put(queue.engine, *["acme"] * 4, payload=payload)
    leased, late, selected, kept = job_ids
    page = get_page(root, queue_url(queue, "jobs", "ready", partition="acme"))
    assert [box["value"] for box in page.select("input", name="id")] == job_ids
    assert messages(submit(root, page, "cancel")) == [("warning",)]
    queue.lease()

    confirmation = parse(submit(root, page, "cancel", id=[leased, late, selected, "x", selected]))

    assert (queue.depth().ready, logged()) == (3, [])
    assert confirmation.texts(".vtrr-jobs tbody th") == [late, selected]
    assert confirmation.texts(".vtrr-jobs td") == ['tests.task "a.pdf"', "acme"] * 2
    assert numbers(confirmation.one(".vtrr-note").text) == [2]
    assert confirmation.texts("#content button") == ["Cancel 2 jobs"]
    queue.lease()

    response = submit(root, confirmation)

    assert (response.url, messages(response)) == (page.url, [("success", 1, 1)])
    assert (ids(queue.jobs("ready").jobs), queue.depth().leased) == ({kept}, 2)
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
    submit(root, page, "configure", share="2.5", limit="7")
    assert (tenant_settings(key), tenant_settings("other")) == ((True, 2.5, 7), (False, 1, None))

    page = get_page(root, url)
    submit(root, page, "resume")
    submit(root, page, "configure", share="", limit=" ")
    assert tenant_settings(key) == (False, 1, None)

    response = submit(root, get_page(root, page.select(".vtrr-danger")[0]["href"]))
    assert (response.url, messages(response)) == (url, [("success", 2)])
    assert ids(queue.jobs().jobs) == {other}
    assert len(logged()) == 5


def test_tenant_can_be_paused_when_the_shares_function_fails(make_queue, root):
    queue = make_queue(SHARES=Mock(side_effect=ValueError("CANARY")))

    page = get_page(root, queue_url(queue, "partition", key="acme"))
    after = get_page(root, submit(root, page, "pause").url)

    assert "SHARES" in page.texts(".vtrr-note")[0]
    assert "CANARY" not in page.html + after.html
    assert tenant_stats(queue).paused


@both_engines
def test_every_edited_setting_is_saved_and_no_other(make_queue, root):
    shares = {"acme": 0.1234567}
    queue = make_queue(SHARES=lambda key: shares[key])
    put(queue.engine, "acme")
    page = get_page(root, queue_url(queue, "partition", key="acme"))
    [form] = [one for one in post_forms(page) if one.select("#vtrr-limit")]
    assert form.select("#vtrr-share")
    assert (messages(submit(root, page, "configure")), logged()) == ([("info",)], [])

    assert messages(submit(root, page, "configure", limit="3", rate="9/m")) == [("success", 3, 9)]
    shares["acme"] = 2
    queue.set_partition("acme")

    stats = tenant_stats(queue)
    assert (stats.share, stats.limit, stats.rate) == (2, 3, "9/m")


@pytest.mark.parametrize(("field", "invalid"), [("share", "1.5.1"), ("limit", "1.5")])
def test_invalid_tenant_setting_is_rejected(queue, root, field, invalid):
    queue.set_partition("acme", share=3, limit=4)
    url, before = action_url(queue, "configure"), queue.partitions()

    for value in (invalid, "0", "nan", "1,500", "0x1", "\0", "9" * 400, "9" * 5000):
        data = {"partition": "acme", "rate": "5/s", field: value}
        assert field in error_message(root.post(url, data)).lower()
    for tenant in ({}, {"partition": "\n"}):
        assert error_message(root.post(url, {field: 2, **tenant}))

    assert (queue.partitions(), logged()) == (before, [])
