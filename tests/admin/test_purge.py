"""A purge deletes the jobs that its confirmation has covered, and no others."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connections, transaction

from tests.admin.helpers import (
    TASK,
    both_engines,
    get_page,
    ids,
    logged,
    messages,
    parse,
    post_forms,
    queue_url,
    submit,
)
from tests.admin.html import numbers
from tests.contract.jobs import put

pytestmark = pytest.mark.stores("sqlite")

SCOPES = {
    "queue": ("purge", {}),
    "tenant": ("purge", {"key": "acme"}),
    "task": ("purge_task", {"task": TASK}),
}
in_each_scope = pytest.mark.parametrize("scope", SCOPES)


def purge_page(client, queue, scope):
    page, query = SCOPES[scope]
    return get_page(client, queue_url(queue, page, **query))


def add(queue, count, **fields):
    return put(queue.engine, *["acme"] * count, task_name=TASK, **fields)


def waiting(queue):
    return ids(queue.jobs("ready").jobs) | ids(queue.jobs("scheduled").jobs)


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


def test_purge_needs_the_confirmation_of_the_same_scope(queue, root):
    add(queue, 2)
    [form] = post_forms(purge_page(root, queue, "tenant"))

    for data in ({}, {"since": "1"}, {"plan": "x"}, form.fields | {"since": "1"}):
        response = root.post(queue_url(queue, "purge"), data)
        assert messages(response) == [("warning",)]

    assert (queue.depth().ready, logged()) == (2, [])
    assert messages(submit(root, parse(response))) == [("success", 2)]


@pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")
@pytest.mark.parametrize("is_too_long", [False, True])
@in_each_scope
def test_new_jobs_are_kept_while_workers_finish_others(queue, root, limits, scope, is_too_long):
    add(queue, 8)
    add(queue, 1, delay=3600)
    others = put(queue.engine, "globex", delay=3600) if scope != "queue" else []
    if is_too_long:
        limits(purge_checksums=0)
    page = purge_page(root, queue, scope)
    assert all(map(queue.ack, queue.lease(6)))
    new = add(queue, 4) + add(queue, 1, delay=60)

    response = submit(root, page)

    assert waiting(queue) == {*new, *others}
    assert messages(response)[0][:2] == ("success", 3)


@both_engines
@in_each_scope
def test_the_checkbox_includes_new_jobs(queue, root, scope):
    add(queue, 2)
    page = purge_page(root, queue, scope)
    box = page.one("#content input", type="checkbox")
    assert "checked" not in box.attrs
    assert page.one("#content label")["for"] == box["id"]
    add(queue, 1)

    assert messages(submit(root, page, **{box["name"]: box["value"]})) == [("success", 3, 1)]
    assert waiting(queue) == set()


def test_sending_the_form_again_deletes_nothing_more(queue, root):
    add(queue, 2)
    page = purge_page(root, queue, "tenant")
    submit(root, page)
    new = add(queue, 2)

    assert messages(submit(root, page)) == [("info",)]
    assert (waiting(queue), len(logged())) == (set(new), 1)


@both_engines
def test_a_new_job_gets_the_lock_and_the_unique_key_of_purged_ones(queue, root):
    @queue.task(lock="report", unique="until_started")
    def report(self, number):
        pass

    def enqueue(number):
        return report.using(partition_key="acme").enqueue(number)

    purged = [enqueue(1), enqueue(2)]
    page = purge_page(root, queue, "tenant")
    new = enqueue(3)

    assert messages(submit(root, page)) == [("success", 2)]
    assert enqueue(1) not in purged
    assert [job.id for job in queue.lease(2)] == [new]


@both_engines
def test_a_job_that_was_running_or_has_a_counted_id_is_kept(queue, root):
    add(queue, 1)
    [running] = queue.lease()
    add(queue, 1)
    add(queue, 1, id="report", given_id=True)
    page = purge_page(root, queue, "tenant")
    assert queue.retry(running, delay=60)
    assert queue.cancel("report")
    add(queue, 1, id="report", given_id=True)

    assert messages(submit(root, page)) == [("success", 1)]
    assert waiting(queue) == {running.id, "report"}


@pytest.mark.stores("postgres", "mariadb")
def test_an_upload_that_is_committed_after_the_page_was_loaded_is_kept(queue, root):
    def load_page():
        try:
            return purge_page(root, queue, "tenant")
        finally:
            connections.close_all()

    add(queue, 3)
    with transaction.atomic(queue.config.database), ThreadPoolExecutor(1) as other_request:
        uploaded = add(queue, 2)
        page = other_request.submit(load_page).result()
    assert all(map(queue.ack, queue.lease(2)))

    assert messages(submit(root, page)) == [("success", 1)]
    assert waiting(queue) == set(uploaded)


@pytest.mark.stores("redis")
@pytest.mark.disrupts_store
@pytest.mark.extended
@in_each_scope
def test_only_those_unsent_jobs_are_purged_that_were_counted(
    make_queue, disposable_redis, root, scope
):
    def add_unsent():
        disposable_redis.stop()
        job_ids = queue.put_each(TASK, [("acme", {})] * 2)
        disposable_redis.start()
        return job_ids

    queue = make_queue(RELIABLE_ENQUEUE=True)
    add(queue, 1)
    counted = add_unsent()
    page = purge_page(root, queue, scope)
    new = add_unsent()

    assert messages(submit(root, page)) == [("success", 3)]
    assert [job_id for job_id in counted + new if queue.find(job_id)] == new


@both_engines
def test_a_long_purge_continues_with_the_same_jobs(queue, root, limits):
    add(queue, 5)
    page = purge_page(root, queue, "tenant")
    limits(purge_page=2, purge_clock=itertools.count().__next__, purge_seconds=2.5)
    new = add(queue, 1)

    response = submit(root, page)
    assert numbers(parse(response).one("p", role="status").text) == [2]
    while response.status_code == 200:
        new += add(queue, 1)
        response = submit(root, parse(response))

    assert messages(response)[0] == ("success", 5)
    assert waiting(queue) == set(new)
    assert [numbers(entry) for entry in logged()] == [[2], [2], [1]]


def test_a_task_whose_jobs_cannot_be_reached_in_time(queue, root, limits):
    add(queue, 3)
    limits(purge_count_seconds=-1.0, purge_seconds=-1.0)
    page = purge_page(root, queue, "task")
    assert page.texts("#content form button") == ["Purge its jobs"]
    assert messages(submit(root, page)) == [("warning",)]
    limits(purge_seconds=60.0)
    assert messages(submit(root, page)) == [("success", 3, 3)]
