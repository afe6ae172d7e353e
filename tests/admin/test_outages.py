"""The admin when a store or database is down, or the settings are invalid."""

from unittest.mock import Mock

import pytest
from django.db import ProgrammingError, connections
from django.test import override_settings
from django.urls import resolve

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    QUEUE_ACTIONS,
    QUEUES,
    RUN,
    action_url,
    add_failed,
    all_urls,
    choose,
    confirmation,
    error_message,
    failed_ids,
    fill,
    get_page,
    history_url,
    ids,
    job_url,
    logged,
    lookup_url,
    messages,
    parse,
    post_forms,
    queue_url,
    submit,
    tenant_stats,
    tenant_url,
)
from tests.contract.jobs import put
from tests.health.conftest import broken, unmigrated
from tests.ports import claim_port
from vtrr_django import get_queue
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import (
    Batch,
    BatchMember,
    FailedJob,
)

pytestmark = [
    pytest.mark.extended,
    pytest.mark.stores("sqlite"),
    pytest.mark.django_db(transaction=True),
]

__all__ = ["broken", "unmigrated"]


def alerts(page):
    return [one.text for one in page.select(".vtrr-trouble", role="alert")]


def fail_method(monkeypatch, queue, method):
    """Make a method of the queue's engine class fail. Return the queues it is called for."""
    calls = []

    def fail(engine, *args):
        calls.append(getattr(engine, "name", None))
        raise StoreUnavailable("simulated outage")

    monkeypatch.setattr(type(queue.engine), method, fail)
    return calls


@pytest.fixture
def offline(queue, settings):
    """A Redis queue without a server. The queue "lost" uses a database that isn't configured."""
    server = f"redis://127.0.0.1:{claim_port()}"
    databases = {"offline": 0, "same-db": 0, "other-db": 1}
    queues = {name: {"ENGINE": "redis", "URL": f"{server}/{n}"} for name, n in databases.items()}
    settings.VTRR = {"QUEUES": settings.VTRR["QUEUES"] | queues | {"lost": {"DATABASE": "nowhere"}}}
    return get_queue("offline")


def test_overview_reports_each_store_separately(queue, offline, root):
    put(queue.engine, "acme")

    working, redis, *_, lost = get_page(root, QUEUES).select(".vtrr-queues tbody")

    assert (working.texts(".vtrr-n")[0], alerts(working)) == ("1", [])
    assert redis.texts(".vtrr-n")[:5] == ["–", "–", "–", "0", "0"]
    assert lost.texts(".vtrr-n")[:5] == ["–"] * 5
    for row, cause in ((redis, "Redis"), (lost, "nowhere")):
        assert row.select(".vtrr-is-bad")
        assert cause in alerts(row)[0]


def test_tenant_is_found_and_shown_in_the_available_queues(queue, offline, root):
    [job_id] = put(queue.engine, "acme")

    found, page = get_page(root, lookup_url("acme")), get_page(root, tenant_url("acme"))

    assert page.url in found.urls
    assert len(alerts(found)) == len(alerts(page)) == 4
    states = [row.texts("td")[1] for row in page.select("#queues tbody tr")]
    assert states == ["Waiting", *["Unavailable"] * 4]
    assert (page.texts(".vtrr-id"), len(post_forms(page))) == ([job_id], 1)


@pytest.mark.parametrize(("name", "cause"), [("offline", "Redis"), ("lost", "nowhere")])
def test_queue_pages_report_the_outage(offline, root, name, cause):
    for args in (("detail",), ("partition",), ("jobs", "ready"), ("job", "x"), ("purge",)):
        page = get_page(root, queue_url(get_queue(name), *args))
        assert cause in alerts(page)[0]
        assert not post_forms(page)


def test_the_task_pages_report_the_outage(offline, root):
    for name in ("tasks", "pause_task", "purge_task"):
        page = get_page(root, queue_url(offline, name, task="x"))
        assert "Redis" in alerts(page)[0]
        assert not page.select("#vtrr-page form")


def test_a_long_error_is_shown_in_full(queue, root, monkeypatch):
    error = StoreUnavailable(f"{'Long. ' * 100}The hint.")
    monkeypatch.setattr(type(queue.engine), "depths", Mock(side_effect=error))
    monkeypatch.setattr(queue.engine, "depth", Mock(side_effect=error))
    for url in (QUEUES, queue_url(queue)):
        assert "The hint." in alerts(get_page(root, url))[0]


def test_queue_actions_report_the_outage(offline, root):
    add_failed("default", offline.name, id="x")
    data = {"partition": "acme", "share": 1, "limit": 1, "id": "x", "task": "x"}

    for action in QUEUE_ACTIONS.keys() - {"cancel_batch", "purge"}:
        message = error_message(root.post(action_url(offline, action), data))
        assert message.startswith("Nothing was changed. Redis"), action
    assert logged() == []


def test_a_batch_is_cancelled_although_redis_is_down(offline, root):
    Batch.objects.create(id="x", queue=offline.name, created_at=0)
    BatchMember.objects.create(queue=offline.name, job_id="x", batch="x")

    message = error_message(root.post(action_url(offline, "cancel_batch"), {"id": "x"}))

    assert Batch.objects.get().cancel_requested_at is not None
    assert "Cancelled batch x." in message
    assert "Redis" in message
    assert logged() == ["Cancelled batch x. An error then interrupted the action."]


def test_history_does_not_need_the_store(offline, root):
    [row] = add_failed("default", offline.name, parent_id="parent-1")

    assert "parent-1" in get_page(root, history_url(row)).text
    assert root.get(history_url(FailedJob(queue=offline.name, id="unknown"))).url == FAILED


def test_unavailable_store_is_queried_once_per_page(queue, offline, root, monkeypatch):
    [job_id] = put(queue.engine, "acme", parent_id="parent-1")
    depth_calls, job_calls = (fail_method(monkeypatch, offline, one) for one in ("depth", "job"))

    assert get_page(root, QUEUES).text.count("simulated outage") == 3
    assert "parent-1" in get_page(root, job_url(queue, job_id)).text
    assert depth_calls == job_calls == ["offline", "other-db"]


def test_outage_in_the_middle_of_the_overview(queue, root, monkeypatch):
    put(queue.engine, "acme")
    fail_method(monkeypatch, queue, "dues")

    assert "simulated outage" in alerts(get_page(root, QUEUES))[0]


@pytest.mark.stores("redis")
def test_redis_queue_is_usable_without_its_database(make_queue, broken, root, monkeypatch):
    queue = make_queue(DATABASE=broken)
    put(queue.engine, "acme", "acme")
    urls = [QUEUES, queue_url(queue), queue_url(queue, "partition", key="acme")]

    overview, detail, tenant = pages = [get_page(root, url) for url in urls]
    for page in pages:
        assert [broken in text for text in alerts(page)] == [True]
        assert "/jobs/ready/" in page.links["2"]
        assert not page.select(".vtrr-is-bad")
    assert detail.texts(".vtrr-facts dd")[-1].startswith("–"), "The workers are unknown."
    submit(root, overview, "pause")
    submit(root, tenant, "configure", share=3)
    assert (queue.depth().paused, tenant_stats(queue).share) == (True, 3)

    fail_method(monkeypatch, queue, "depth")
    for url in urls:
        store_alert, database_alert = alerts(get_page(root, url))
        assert "simulated outage" in store_alert
        assert broken in database_alert


@pytest.fixture
def down(settings, broken):
    """A queue whose database can't be opened, next to a working one."""
    settings.VTRR = {"QUEUES": {"down": {"DATABASE": broken}, "other": {}}}
    return get_queue("down")


def test_database_with_jobs_and_history_is_reported_once(down, broken, root):
    for url in (QUEUES, queue_url(down)):
        assert [broken in text for text in alerts(get_page(root, url))] == [True]


@pytest.mark.parametrize("base", [FAILED, COMPLETED])
def test_history_pages_report_the_outage_only_with_permission(down, broken, root, staff, base):
    other = staff("view_queuestate")
    for path in ("?queue=down", "?queue=down&e=1&q=a", "down_3Ax/change/", "down_3Ax/history/"):
        page = get_page(root, base + path, 503)
        assert broken in alerts(page)[0]
        assert base + path in page.urls
        assert other.get(base + path).status_code == 403
    get_page(root, base)


def test_choosing_a_bulk_action_reports_the_outage(down, broken, root):
    for action, rows in (("requeue", None), ("discard", [FailedJob(pk=1)]), ("", None)):
        assert broken in alerts(parse(choose(root, action, "?queue=down", rows), 503))[0]
    assert logged() == []


@pytest.mark.parametrize("select_all", [False, True])
def test_confirmation_works_again_after_an_outage(alias, broken, root, select_all):
    rows = add_failed(alias, "one")
    data = confirmation(root, "discard", "?queue=one", None if select_all else rows)

    with override_settings(VTRR={"QUEUES": {"one": {"DATABASE": broken}}}):
        assert broken in parse(root.post(RUN, data, follow=True), 503).text

    assert failed_ids() == ids(rows)
    assert messages(root.post(RUN, data)) == [("success", 1)]


def test_history_in_a_missing_or_unmigrated_database(settings, unmigrated, root):
    settings.VTRR = {"QUEUES": {"new": {"DATABASE": unmigrated}, "lost": {"DATABASE": "nowhere"}}}
    for path, hint in {
        "?queue=new": f"migrate --database {unmigrated}",
        "?queue=lost": "nowhere",
        "lost_3Ax/change/": "nowhere",
    }.items():
        assert hint in alerts(get_page(root, FAILED + path, 503))[0]


def test_sql_error_is_not_reported_as_an_outage(alias, root):
    def fail(execute, sql, *args):
        if FailedJob._meta.db_table in sql:
            raise ProgrammingError("syntax error")
        return execute(sql, *args)

    with connections[alias].execute_wrapper(fail), pytest.raises(ProgrammingError):
        root.get(f"{FAILED}one_3Ax/change/")


def test_views_are_exempt_from_atomic_requests(queue):
    """Otherwise Django would fail to start the transaction before a view could report why."""
    fill(queue)
    actions = [action_url(queue, action) for action in QUEUE_ACTIONS]
    for url in [*all_urls(queue), *actions, RUN, f"{RUN}1/"]:
        assert resolve(url.partition("?")[0]).func._non_atomic_requests == set(connections), url


def test_invalid_settings_are_reported(settings, root):
    settings.VTRR = {"QUEUES": {"default": {"ENGIN": "orm"}}}
    for url in (QUEUES, FAILED, COMPLETED):
        assert "ENGINE" in parse(root.get(url, follow=True)).text
