"""Running a job now, forcing one to stop, and requeuing the jobs with one error."""

import pytest

from tests.admin.helpers import (
    FAILED,
    PERMISSIONS,
    VIEW_PERMISSIONS,
    action_url,
    add_failed,
    both_engines,
    choose,
    confirm_run,
    get_page,
    job_url,
    logged,
    messages,
    on_databases,
    parse,
    post_forms,
    queue_url,
    run,
    submit,
)
from tests.admin.test_history_lists import assert_lists, job_ids
from tests.contract.jobs import put
from tests.queues.locks import helpers as locks

UNAVAILABLE = "503 Server Error for url: /hook?key=s3cret"
BAD_REQUEST = "400 Bad Request for url: /orders/15030"


def fail_twice(queue):
    """Fail a job with each error, and return their ids."""
    ids = put(queue.engine, "acme", "acme")
    for job, text in zip(queue.lease(2), (UNAVAILABLE, BAD_REQUEST), strict=True):
        assert queue.fail(job, OSError(text))
    queue.archive()
    return ids


@both_engines
def test_selected_jobs_run_now_unless_they_wait_for_a_lock(queue, staff):
    client = staff("view_queuestate", "steer_queues")
    (_, held), delayed = locks.put(queue, "ab"), put(queue.engine, *"abc", delay=3600)
    assert post_forms(get_page(client, job_url(queue, held))) == []
    assert post_forms(get_page(staff(*VIEW_PERMISSIONS), job_url(queue, delayed[0]))) == []
    page = get_page(client, queue_url(queue, "jobs", "scheduled"))
    [button] = post_forms(page)[0].select("button")
    confirmation = parse(client.post(button["formaction"], {"id": [held, *delayed[:2]]}))
    response = confirm_run(client, confirmation)
    assert messages(response) == [("success", 2, 1)]
    assert {job.id for job in queue.jobs("scheduled").jobs} == {held, delayed[2]}
    [entry] = logged()
    assert (delayed[0] in entry, held in entry) == (True, False)


@both_engines
def test_the_page_after_run_now_shows_a_job_that_has_just_finished(queue, root):
    [job_id] = put(queue.engine, "acme", delay=3600)
    confirmation = parse(submit(root, get_page(root, job_url(queue, job_id)), "run_now"))
    response = confirm_run(root, confirmation)
    assert queue.ack(*queue.lease())
    assert "Completed at" in get_page(root, response.url).text


@both_engines
def test_a_forced_stop_is_offered_after_a_stop_and_needs_confirmation(queue, root, staff):
    [job_id] = put(queue.engine, "acme")
    queue.lease(1, "<b>worker-7")
    url, force_url = job_url(queue, job_id), queue_url(queue, "force_stop", job_id)
    assert force_url not in get_page(root, url).urls
    root.post(action_url(queue, "stop"), {"id": job_id})
    assert force_url in get_page(root, url).urls
    other = staff(*PERMISSIONS - {"purge_queues"})
    assert force_url not in get_page(other, url).urls
    assert other.get(force_url).status_code == 403

    confirmation = get_page(root, force_url)
    assert queue.explain(job_id).codes == ["stop_requested"]
    assert submit(root, confirmation).url == url
    assert (queue.explain(job_id).codes, len(logged())) == (["stop_forced"], 2)
    assert "<b>worker-7" in get_page(root, url).one(".vtrr-why").text


@on_databases()
def test_search_by_message(alias, root):
    [first] = add_failed(alias, "one", reason=UNAVAILABLE)
    [second] = add_failed(alias, "one", reason=BAD_REQUEST)
    [other] = add_failed(alias, "two", reason="Überlauf:\n100% of a503f", partition_key="400")
    expected = {
        "q=+503+": [first],
        "q=server+ERROR": [first],
        "q=url": [second, first],
        "q=url&queue=two": [],
        "q=Überlauf": [other],
        "q=%25": [other],
        "q=100": [other],
        "q=400": [other],  # A tenant key takes precedence.
        "message=400": [second],
        "message=400&partition=acme": [second],
    }
    assert_lists(root, FAILED, expected)
    assert "?message=400" in get_page(root, f"{FAILED}?q=400").urls


@both_engines
@pytest.mark.parametrize("query", ["?q=s3cret", "?message=s3cret"])
def test_what_was_found_is_requeued_without_logging_the_message(queue, root, query):
    unavailable, _ = fail_twice(queue)
    assert "s3cret" in parse(choose(root, "requeue", query)).one(".vtrr-bulk").text
    assert run(root, "requeue", query) == [("success", 1)]
    assert [job.id for job in queue.jobs().jobs] == [unavailable]
    assert ["s3cret" in entry for entry in logged()] == [False, False]


@both_engines
def test_messages_are_only_searched_for_users_who_may_see_them(queue, staff):
    fail_twice(queue)
    client = staff(*PERMISSIONS - {"see_payloads"})
    for term in ("503", "s3cret"):
        assert job_ids(get_page(client, f"{FAILED}?q={term}")) == []
        assert messages(choose(client, "requeue", f"?q={term}")) == [("info",)]
        assert get_page(client, queue_url(queue, "search", q=term)).select(".vtrr-id") == []
    assert client.get(f"{FAILED}?message=503").status_code == 403
    assert choose(client, "requeue", "?message=503").status_code == 403
    assert "s3cret" not in client.get(queue_url(queue, "search", partition="acme")).text
    viewer = staff(*VIEW_PERMISSIONS, "see_payloads")
    assert "vtrr-requeue" not in viewer.get(f"{FAILED}?q=503").text


@both_engines
def test_a_queues_search_links_to_the_failures_that_it_found(queue, root):
    unavailable, _ = fail_twice(queue)
    task = queue.find(unavailable).task_name
    add_failed("default", queue.name, reason=UNAVAILABLE, partition_key="globex", task_name=task)
    add_failed("default", queue.name, reason=UNAVAILABLE, task_name="?")
    page = get_page(root, queue_url(queue, "search", q="503", partition="acme", task=task[1:]))
    [url] = [url for url in page.urls if url.startswith(f"{FAILED}?")]
    assert page.texts(".vtrr-id") == job_ids(get_page(root, url)) == [unavailable]


@both_engines
def test_a_groups_message_is_labelled_as_the_latest(queue, root):
    fail_twice(queue)
    text = get_page(root, queue_url(queue, "tasks")).one("#failures").text
    assert BAD_REQUEST in text.partition("Latest message")[2]
