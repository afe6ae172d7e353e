"""Lists of live jobs, and the pages of single jobs with their attempts and relatives."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from django.contrib.admin.utils import quote

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    QUEUES,
    action_path,
    action_url,
    add,
    add_failed,
    all_urls,
    both_engines,
    fill,
    get_page,
    history_url,
    job_url,
    log_in,
    messages,
    post_forms,
    queue_url,
)
from tests.admin.html import numbers
from tests.contract.jobs import put
from vtrr_django import Discard, get_queue
from vtrr_django.domain.job import LEASE_TIMEOUT
from vtrr_django.models import (
    CompletedJob,
    FailedAttempt,
    FailedJob,
    JobResult,
)
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")


def job_ids(page):
    return page.texts(".vtrr-id")


def values(page):
    return page.texts(".vtrr-pairs td")


def test_jobs_are_listed_by_state(queue, root):
    fill(queue)
    for state in ("ready", "scheduled", "leased"):
        page = get_page(root, queue_url(queue, "jobs", state))
        assert job_ids(page) == [queue.jobs(state).jobs[0].id]
        assert ("worker-7" in page.text) == (state == "leased")
        assert bool(post_forms(page)) == (state != "leased")
        assert queue_url(queue, "partition", key="acme") in page.urls


@pytest.mark.extended
def test_a_tenants_jobs_are_paginated(queue, root):
    _, *expected, _ = put(queue.engine, "globex", *["acme"] * 51, "globex")
    url = queue_url(queue, "jobs", "ready", partition="acme")

    first = get_page(root, url)
    second = get_page(root, first.one("a", rel="next")["href"])

    assert (job_ids(first), job_ids(second)) == (expected[:50], expected[50:])
    assert second.one(".vtrr-pages").urls == [url]


def test_invalid_cursor_is_reported(queue, root):
    page = get_page(root, queue_url(queue, "jobs", "ready", after="nonsense"))

    assert "after" in page.one(".vtrr-trouble").text
    assert page.one(".vtrr-pages").urls == [queue_url(queue, "jobs", "ready")]


@both_engines
def test_job_page_follows_a_job_through_its_states(queue, root):
    payload = '{"args": ["a <b>"], "kwargs": {"n": 1}}'
    [job_id] = put(queue.engine, "acme", payload=payload, priority=7, weight=3, msg_id="m-1")
    url = job_url(queue, job_id)

    ready = get_page(root, url)
    assert values(ready)[:3] == [job_id, "tests.task", "acme"]
    assert values(ready)[-5:] == ["m-1", "3", "7", "0", "0"]
    assert json.loads(ready.one("pre").text) == json.loads(payload)
    assert not ready.select(".vtrr-scroll"), "There are no attempts or relatives to list."

    [job] = queue.lease(1, "worker-7")
    leased = get_page(root, url)
    assert "worker-7" in values(leased)
    assert len(leased.select("time")) == len(ready.select("time")) + 2
    assert list(map(action_path, post_forms(leased))) == [action_url(queue, "stop")]

    assert queue.fail(job, OSError("no such file"))
    queue.archive()
    failed = get_page(root, url)
    assert "builtins.OSError" in values(failed)
    assert "no such file" in failed.text
    assert history_url(FailedJob.objects.get()) in failed.urls
    states = [page.one(".vtrr-state").text.lower() for page in (ready, leased, failed)]
    assert states == ["blocked", "running", "failed"]  # No worker has been seen.


def celery_payload(message):
    return json.dumps({"args": [], "kwargs": {}, "options": {"celery": message}})


@pytest.mark.extended
def test_only_the_task_id_of_a_celery_message_is_shown(queue, root):
    message = {"body": "CANARY", "headers": {"id": "celery-id-7", "argsrepr": "CANARY"}}
    fill(queue, payload=celery_payload(json.dumps(message)))
    live = [queue.jobs(state).jobs[0] for state in ("ready", "leased")]
    rows = [model.objects.get() for model in (CompletedJob, FailedJob)]
    urls = [*(job_url(queue, job.id) for job in (*live, *rows)), *map(history_url, rows)]

    pages = [get_page(root, url) for url in urls]

    assert all("celery-id-7" in values(page) for page in pages)
    assert [page.url for page in pages if "Retries used" not in page.text] == [urls[1]]
    assert not any("CANARY" in root.get(url).text for url in all_urls(queue))


def test_a_celery_message_without_a_readable_id_is_tolerated(queue, root):
    for message in ('{"headers": {}}', '{"headers": {"id": [1]}}', "[]", "{", "[" * 100_000, 7):
        [job_id] = put(queue.engine, "acme", payload=celery_payload(message))
        assert "Celery task ID" not in get_page(root, job_url(queue, job_id)).text


def test_unknown_job_is_not_found(queue, root):
    assert "no-such-job" in get_page(root, job_url(queue, "no-such-job"), 404).text
    get_page(root, job_url(queue, "a b"), 404)


def test_earlier_attempts_are_listed_newest_first(queue, root):
    [job_id] = put(queue.engine, "acme")
    for reason in ("no route", "no answer"):
        [job] = queue.lease(worker_id="worker-1")
        queue.retry(job, reason=ValueError(reason))
    queue.measure()

    rows = get_page(root, job_url(queue, job_id)).select(".vtrr-scroll tbody tr")

    for row, reason in zip(rows, ("no answer", "no route"), strict=True):
        assert row.texts("td")[:2] == ["worker-1", "builtins.ValueError"]
        assert reason in row.text
        assert row.select("time")


def missing(client, url):
    """Return how many earlier attempts a page says that it doesn't list."""
    return numbers(" ".join(get_page(client, url).texts(".vtrr-missing")))


@both_engines
def test_missing_attempts_are_counted(queue, root):
    [job_id] = put(queue.engine, "acme")
    url = job_url(queue, job_id)

    def retry():
        assert queue.retry(queue.lease()[0], reason="no route")

    retry()
    queue.recorder.take()  # As if the process had dropped it.
    assert missing(root, url) == [1]
    retry()
    assert queue.fail(queue.lease()[0], "no route")
    queue.archive()
    queue.measure()
    assert missing(root, url) == missing(root, history_url(FailedJob.objects.get())) == [1]

    FailedAttempt.objects.update(at=datetime.now(UTC) - timedelta(minutes=1))
    queue.requeue([job_id])
    assert missing(root, url) == []
    retry()
    assert missing(root, url) == [1], "The attempt before the requeue doesn't make up for it."
    queue.measure()
    assert missing(root, url) == []


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"timeouts": 2, "delivery_count": 1}, [3]),
        ({"timeouts": 1, "error_class": LEASE_TIMEOUT}, []),
        ({"delivery_count": 3, "payload": celery_payload("{}")}, []),
    ],
)
def test_only_a_jobs_own_earlier_attempts_can_be_missing(alias, root, fields, expected):
    [row] = add_failed(alias, "one", **fields)
    assert missing(root, history_url(row)) == expected


@both_engines
def test_job_pages_name_their_time_zone(queue, root, settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    fill(queue)
    rows = [model.objects.get() for model in (CompletedJob, FailedJob)]
    jobs = [queue.jobs("ready").jobs[0], *rows]

    for url in [*(job_url(queue, job.id) for job in jobs), *map(history_url, rows)]:
        assert "Asia/Tokyo" in get_page(root, url).text, url


@pytest.mark.parametrize("model", [FailedJob, CompletedJob])
def test_history_page_shows_all_fields(alias, root, model):
    fields = {"partition_key": "acme corp", "msg_id": "m-1", "weight": 12345, "priority": -7}
    fields |= {"delivery_count": 3, "timeouts": 2, "worker_id": "w-9"}
    [row] = add(model, alias, "one", payload='{"args": [17, "ü"], "kwargs": {}}', **fields)

    page = get_page(root, history_url(row))

    assert values(page)[:5] == [row.id, "one", "shop.tasks.upload", "acme corp", "m-1"]
    assert values(page)[5:10] == ["12,345", "-7", "3", "2", "w-9"]
    assert [1.5] in map(numbers, values(page))
    assert '"args": [ 17, "ü" ]' in page.text
    assert page.links["acme corp"].endswith("?queue=one&partition=acme+corp")
    assert page.links["one"] == f"{QUEUES}one/"
    for text in ("shop.Broken", "it broke", "File x"):
        assert (text in page.text) == (model is FailedJob)


def test_history_page_redirects_to_where_the_job_is_now(queue, root):
    [live] = put(queue.engine, "acme")
    [completed] = add(CompletedJob, "default", queue.name)
    [failed] = add_failed("default", queue.name)

    for model, job_id, target in (
        (FailedJob, live, job_url(queue, live)),
        (FailedJob, completed.id, history_url(completed)),
        (CompletedJob, failed.id, history_url(failed)),
        (CompletedJob, "nothing", COMPLETED),
    ):
        response = log_in(root.user).get(history_url(model(queue=queue.name, id=job_id)))
        assert (response.url, messages(response)) == (target, [("info",)])


def test_invalid_history_key_redirects_to_the_list(alias, root):
    for key in (
        *("one", "one:", "one:\0", "one:17", "no/queue:x", "17", "9" * 30, "x" * 999),
        *(":", ":x", ":²", ":-1", f":{'9' * 19}", ":1:2"),  # These resemble a bulk action's key.
    ):
        assert root.get(f"{FAILED}{quote(key)}/change/").url == FAILED, key


def test_history_page_is_found_by_primary_key(alias, root):
    [row] = add_failed(alias, "one")
    assert row.id in values(get_page(root, f"{FAILED}{row.pk}/change/"))


def test_job_of_an_unconfigured_queue_has_no_actions(alias, root):
    [row] = add_failed(alias, "legacy")

    page = get_page(root, history_url(row))

    assert "legacy" in page.one(".vtrr-note").text
    assert not post_forms(page)


@pytest.fixture
def other(store, queue, settings):
    """A second queue in the same store."""
    name = store.new_name()
    settings.VTRR = {"QUEUES": settings.VTRR["QUEUES"] | {name: store.settings()}}
    return get_queue(name)


def test_finished_relatives_are_linked_across_queues(queue, other, root, staff):
    [parent] = add(CompletedJob, "default", other.name)
    [row] = add_failed("default", queue.name, parent_id=parent.id)
    [child] = add_failed("default", other.name, parent_id=row.id)
    [orphan] = add(CompletedJob, "default", "legacy", parent_id=row.id)
    relatives = [parent, child, orphan]

    def urls(page):
        assert job_ids(page) == [one.id for one in relatives]
        return [link["href"] for link in page.select(".vtrr-id a")]

    expected = [job_url(other, parent.id), job_url(other, child.id), history_url(orphan)]
    assert urls(get_page(root, job_url(queue, row.id))) == expected
    assert urls(get_page(root, history_url(row))) == [history_url(one) for one in relatives]
    assert urls(get_page(staff("view_failedjob"), history_url(row))) == [history_url(child)]


def test_live_parent_is_linked_and_the_same_queue_is_preferred(queue, other, root):
    [live] = put(queue.engine, "acme", parent_id="invoice-1")
    [row] = add_failed("default", queue.name, parent_id="invoice-1")

    for owner in (None, other, queue):
        if owner:
            put(owner.engine, "acme", id="invoice-1", given_id=True)
        for url in (job_url(queue, live), history_url(row)):
            page = get_page(root, url)
            assert "invoice-1" in page.text
            links = [link["href"] for link in page.select(".vtrr-id a")]
            assert links == ([job_url(owner, "invoice-1")] if owner else [])


@pytest.mark.extended
def test_steps_are_shown_like_the_arguments(queue, root, staff, settings):
    def redact(task_name, args, kwargs):
        return args, {key: "***" if key == "token" else value for key, value in kwargs.items()}

    def task(self):
        self.step("token", str, "t0p")
        for number in self.iterate("<i>pages", range(5)):
            self.step("read", dict, token="t0p", html="<b>bold")
            if number == 2:
                self.step("outer", lambda: self.step("inner", str, "kept") and discard())

    def discard():
        raise Discard

    settings.VTRR = settings.VTRR | {"REDACT": redact}
    url = job_url(queue, queue.task(task).enqueue(partition_key="acme"))
    run_jobs(queue)
    viewer = staff("view_queuestate", "view_failedjob")
    for page_url in (url, history_url(FailedJob.objects.get())):
        text = get_page(root, page_url).text
        assert ("<b>bold" in text, "t0p" in text) == (True, False)
        assert "<i>pages: 2 items of 5 finished" in text
        assert 'outer: not finished inner: "kept"' in " ".join(text.split())
        assert "bold" not in get_page(viewer, page_url).text


def test_a_job_that_keeps_its_slot_names_the_variable_and_the_cure(queue, root):
    texts = []

    @queue.task
    def task(self):
        total = 0
        for number in self.iterate("numbers", [1]):
            total += number
        self.step("report", str, total)
        texts.append(get_page(root, job_url(queue, self.job.id)).text)

    task.enqueue(partition_key="acme")
    assert run_jobs(queue).succeeded == 1
    assert "Kept its slot: Loop 'numbers' changes 'total'" in texts[0]
    assert "Keep its data in self.state()" in texts[0]


def test_a_result_is_shown_like_the_arguments(queue, root, staff, settings):
    def redact(task_name, args, kwargs):
        return args, {key: value for key, value in kwargs.items() if key != "token"}

    settings.VTRR = settings.VTRR | {"REDACT": redact}
    task = queue.task(store_result=True)(lambda self: {"token": "t0p", "html": "<b>bold"})
    url = job_url(queue, task.enqueue(partition_key="acme"))
    run_jobs(queue)
    viewer = staff("view_queuestate", "view_completedjob")
    for page_url in (url, history_url(CompletedJob.objects.get())):
        text = get_page(root, page_url).text
        assert ("<b>bold" in text, "t0p" in text) == (True, False)
        assert "bold" not in get_page(viewer, page_url).text
    CompletedJob.objects.all().delete()
    assert "<b>bold" in get_page(root, url).text
    JobResult.objects.update(completed_at="2020-01-01T00:00Z")
    get_page(root, url, status=404)


def test_an_expired_result_is_mentioned(queue, staff):
    viewer = staff("view_queuestate", "view_completedjob")
    for name, stores in (("stores", True), ("ignores", False)):
        queue.task(name=name, store_result=stores)(lambda self: 1).enqueue(partition_key="acme")
    run_jobs(queue)
    put(queue.engine, "acme", task_name="remote")
    assert queue.ack(*queue.lease())
    queue.archive()

    def notes(row):
        pages = [get_page(viewer, url) for url in (job_url(queue, row.id), history_url(row))]
        return [text for page in pages for text in values(page) if "RESULT_TTL" in text]

    assert not any(map(notes, CompletedJob.objects.all()))
    CompletedJob.objects.update(completed_at=datetime.now(UTC) - timedelta(days=2))
    JobResult.objects.all().delete()
    assert {row.task_name: notes(row) for row in CompletedJob.objects.all()} == {
        "stores": ["The result expired after 24 h 0 min (RESULT_TTL)."] * 2,
        "ignores": [],
        "remote": ["If the job had a result, it expired after 24 h 0 min (RESULT_TTL)."] * 2,
    }
