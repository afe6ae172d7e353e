"""Listing the waiting retries, running them, and confirming before other jobs run early."""

import json
from unittest.mock import Mock

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext

from tests.admin.helpers import (
    PERMISSIONS,
    action_url,
    add_retries,
    both_engines,
    confirm_run,
    error_message,
    get_page,
    logged,
    messages,
    parse,
    queue_url,
    submit,
)
from tests.admin.html import numbers
from tests.contract.jobs import all_pages, ids_of, put
from tests.contract.stores import SQL_STORES, every_store
from tests.contract.test_statistics import analyze
from tests.engine_calls import lease_from
from tests.queues.locks import helpers as locks
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import StoreUnavailable

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def small_steps(limits):
    """Make each request read four jobs, or run two."""
    limits(search_page=2, search_pages=2, bulk_chunk=2)


def scheduled(queue):
    return set(ids_of(all_pages(queue.engine, State.SCHEDULED)))


def listed(page):
    return [box["value"] for box in page.select("tbody input")]


def finish(client, response, between=lambda: None):
    """Click Continue until a response is not a progress page, and return it."""
    for _ in range(100):
        if "data-vtrr-continue" not in response.text:
            return response
        between()
        response = submit(client, parse(response))
    raise AssertionError("The action did not finish.")


def find_all(client, queue, **filters):
    """Click "Run all matching retries…", and return the confirmation page."""
    page = get_page(client, queue_url(queue, "retries", **filters))
    return parse(finish(client, client.get(page.one("#vtrr-run-all")["href"])))


def button_counts(page):
    return [numbers(text) for text in page.texts("#content button")]


def snooze_after_a_failure(queue):
    [job_id] = put(queue.engine, "acme")
    assert queue.retry(*queue.lease(), reason=OSError("once"))
    assert queue.snooze(*queue.lease(), delay=3600)
    return job_id


@both_engines
@pytest.mark.parametrize(("button", "runs_all"), [(0, False), (1, True)])
def test_selected_jobs_that_were_delayed_on_purpose_need_confirmation(
    queue, root, button, runs_all
):
    retries = add_retries(queue, *"abc")
    on_purpose = {snooze_after_a_failure(queue), *put(queue.engine, "a", delay=3600)}
    back = queue_url(queue, "jobs", "scheduled")

    response = root.post(
        action_url(queue, "run_now"), {"id": [*retries, *on_purpose], "next": back}
    )

    assert (scheduled(queue), logged()) == ({*retries, *on_purpose}, [])
    assert button_counts(parse(response)) == [[3], [5]]
    assert confirm_run(root, parse(response), button).url == back
    assert scheduled(queue) == (set() if runs_all else on_purpose)


def test_selected_retries_run_without_confirmation(queue, root):
    first, second = add_retries(queue, *"ab")
    response = root.post(action_url(queue, "run_now"), {"id": [first, "unknown"]})
    assert (messages(response), scheduled(queue)) == ([("success", 1, 1)], {second})


@every_store
def test_only_retries_are_listed_and_run(queue, root):
    [reused] = add_retries(queue, "acme", id="reused", given_id=True)
    assert queue.cancel([reused])
    put(queue.engine, "acme", id=reused, given_id=True, delay=3600)
    [failed_once] = put(queue.engine, "acme", delay=3600)
    assert queue.run_now(failed_once)
    assert queue.retry(*queue.lease(), delay=60, reason=TimeoutError("too slow"))
    retries = [failed_once, *add_retries(queue, "acme")]
    others = {reused, snooze_after_a_failure(queue), locks.put(queue, "ab")[1]}

    page = get_page(root, queue_url(queue, "retries"))

    assert listed(page) == retries
    assert "TimeoutError too slow" in page.texts("tbody tr")[0]
    assert messages(confirm_run(root, find_all(root, queue))) == [("success", 2)]
    assert scheduled(queue) == others


def test_a_job_without_a_recorded_reason_is_not_assumed_to_be_a_retry(queue, root):
    """Workers before 0.3.0 and custom engines only store the count, as make_fair() does."""
    [unknown] = put(queue.engine, "acme", delay=60, delivery_count=1)
    message = json.dumps({"args": [], "kwargs": {}, "options": {"celery": {}}})
    [celery_retry] = put(queue.engine, "acme", delay=90, delivery_count=1, payload=message)
    [countdown] = put(queue.engine, "acme", delay=90, payload=message)

    assert listed(get_page(root, queue_url(queue, "retries"))) == [unknown, celery_retry]
    confirmation = find_all(root, queue)
    assert button_counts(confirmation) == [[1], [2]]
    confirm_run(root, confirmation)
    assert scheduled(queue) == {unknown, countdown}


@both_engines
@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({"task": " MAIL "}, [0, 1, 2]),
        ({"partition": "acme"}, [0, 3]),
        ({"task": "%_", "partition": " acme"}, [3]),
        ({"none": "1"}, [2]),
    ],
)
def test_all_matches_run_and_no_others(queue, root, filters, expected):
    ids = add_retries(queue, "acme", "globex", "", task_name="shop.mail")
    ids += add_retries(queue, "acme", task_name="shop.100%_sync")
    matches = {ids[index] for index in expected}

    assert set(listed(get_page(root, queue_url(queue, "retries", **filters)))) == matches
    confirm_run(root, find_all(root, queue, **filters))
    assert scheduled(queue) == set(ids) - matches


@every_store
def test_retries_behind_reminders_are_found(queue, root, small_steps):
    reminders, retries = put(queue.engine, *"abcdefghi", delay=60), add_retries(queue, *"abcde")
    pages = [get_page(root, queue_url(queue, "retries"))]
    while url := pages[-1].links.get("Search the next jobs"):
        pages.append(get_page(root, url))

    assert listed(pages[0]) == []
    assert "There may be more retries" in pages[0].text
    assert sorted(job_id for page in pages for job_id in listed(page)) == sorted(retries)
    assert messages(finish(root, confirm_run(root, find_all(root, queue)))) == [("success", 5)]
    assert (scheduled(queue), len(logged())) == (set(reminders), 3)


@both_engines
def test_a_retry_that_fails_again_runs_only_once(queue, root, small_steps):
    def fail_again():
        for job in queue.lease(10):
            assert queue.retry(job, delay=7200)

    add_retries(queue, *"abcde")
    confirmation = find_all(root, queue)
    assert messages(finish(root, confirm_run(root, confirmation), fail_again)) == [("success", 5)]
    fail_again()

    assert messages(finish(root, confirm_run(root, confirmation))) == [("info", 5)]
    assert [job.delivery_count for job in queue.jobs("scheduled").jobs] == [2] * 5


def test_a_retry_that_was_snoozed_since_the_confirmation_is_skipped(queue, root):
    snoozed, _ = add_retries(queue, *"ab")
    confirmation = find_all(root, queue)
    assert queue.run_now(snoozed)
    assert queue.snooze(*queue.lease(), delay=3600)

    assert messages(confirm_run(root, confirmation)) == [("success", 1, 1)]
    assert scheduled(queue) == {snoozed}


def test_retries_still_take_turns_for_their_lock(queue, root):
    for label in "ab":
        locks.put(queue, label)
        assert queue.retry(*locks.take(queue, label), delay=3600)
    [reminder] = locks.put(queue, "c", delay=60)

    assert messages(confirm_run(root, find_all(root, queue))) == [("success", 2)]
    for labels in ("a", "b", ""):
        assert all(map(queue.ack, locks.take(queue, labels)))
    assert scheduled(queue) == {reminder}


def test_it_reports_that_more_retries_match_than_one_action_runs(queue, root, limits):
    limits(search_page=2, planned=4)
    add_retries(queue, *"abcde")
    confirmation = find_all(root, queue)

    assert numbers(confirmation.one(".vtrr-note").text) == [4]
    assert messages(confirm_run(root, confirmation)) == [("success", 4), ("warning",)]
    assert messages(confirm_run(root, find_all(root, queue))) == [("success", 1)]
    assert messages(root.post(queue_url(queue, "run_retries"))) == [("info",)]


@pytest.mark.parametrize("successes", [2, 3])
def test_an_outage_reports_how_many_jobs_were_run(
    queue, root, small_steps, limits, monkeypatch, successes
):
    limits(run_chunk=1)  # The outage can then begin in the middle of a request.

    def reschedule(ids, delay):
        if len(scheduled(queue)) == 5 - successes:
            raise StoreUnavailable("The store is down.")
        return original(ids, delay)

    add_retries(queue, *"abcde")
    original = queue.engine.reschedule
    monkeypatch.setattr(queue.engine, "reschedule", reschedule)
    response = finish(root, confirm_run(root, find_all(root, queue)))
    assert messages(response) == [("error", successes)]


def test_a_celery_retry_that_is_missing_from_the_statistics_is_reported(make_queue, root):
    queue = make_queue(CELERY_QUEUE="celery")
    put(queue.engine, "retried", "running")
    lease_from(queue.engine, 1, worker_id="w", lease_seconds=86_400)
    lease_from(queue.engine, 1, worker_id="w", lease_seconds=queue.config.lease_seconds)

    page = get_page(root, queue_url(queue, "retries"))
    assert (listed(page), numbers(page.one(".vtrr-note").text)) == ([], [1])
    assert messages(root.post(queue_url(queue, "run_retries"))) == [("info", 1)]


def test_errors_and_running_need_their_permissions(queue, root, staff):
    retries = add_retries(queue, "acme", reason="CANARY")
    url, confirmation = queue_url(queue, "retries"), find_all(root, queue)
    page = get_page(staff(*PERMISSIONS - {"see_payloads"}), url)
    assert ("OSError" in page.text, "CANARY" in page.html) == (True, False)

    client = staff(*PERMISSIONS - {"steer_queues"})
    assert get_page(client, url).select("#vtrr-run-all") == []
    assert client.get(queue_url(queue, "run_retries")).status_code == 403
    assert confirm_run(client, confirmation).status_code == 403
    assert scheduled(queue) == set(retries)


def test_invalid_input_is_reported(queue, root, limits):
    retries = add_retries(queue, "acme")
    for query in ({"scheduled": "x"}, {"partition": "\0"}):
        assert get_page(root, queue_url(queue, "retries", **query)).select(".vtrr-trouble")
    assert error_message(root.post(queue_url(queue, "run_retries", partition="\0")))
    assert "confirmation" in error_message(root.post(action_url(queue, "run_now"), {"plan": "x"}))
    confirmation = find_all(root, queue)
    limits(confirmation_max_age=-1)
    assert "expired" in error_message(confirm_run(root, confirmation))
    assert scheduled(queue) == set(retries)


@pytest.mark.slow
@every_store
def test_a_request_does_the_same_work_for_any_number_of_scheduled_jobs(
    store, queue, root, monkeypatch
):
    def work(page):
        reads.reset_mock()
        with CaptureQueriesContext(connections[queue.config.database]) as queries:
            get_page(root, queue_url(queue, page, partition="acme"))
        return len(queries), reads.call_count, sum(c.kwargs["limit"] for c in reads.call_args_list)

    retries, counts = add_retries(queue, *["acme"] * 240), []
    monkeypatch.setattr(queue.engine, "jobs", reads := Mock(wraps=queue.engine.jobs))
    for more in (25_000, 75_000):
        put(queue.engine, *["acme"] * more, delay=60)
        if store.name in SQL_STORES:
            analyze(store)
        counts.append([work("retries"), work("run_retries")])

    assert counts[0] == counts[1]
    assert messages(confirm_run(root, find_all(root, queue))) == [("success", len(retries))]
    assert queue.depth().scheduled == 100_000


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize(("paused", "count"), [("task", 2), ("tenant", 1), ("queue", 3)])
def test_running_paused_retries_says_that_they_will_not_start(queue, root, paused, count):
    add_retries(queue, "acme", "globex", task_name="shop.broken")
    add_retries(queue, "globex", task_name="shop.other")
    if paused == "task":
        queue.pause_task("shop.broken")
    else:
        queue.pause(*["acme"] if paused == "tenant" else [])

    confirmation = find_all(root, queue)
    assert len(confirmation.select("#content li strong")) == (paused == "task")
    assert messages(confirm_run(root, confirmation)) == [("warning", 3, count)]
    assert len(queue.lease(3)) == 3 - count
    queue.resume_task("shop.broken")
    queue.resume("acme")
    queue.resume()
    assert len(queue.lease(3)) == count
