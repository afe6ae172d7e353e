"""Batches, progress and stopping in the admin."""

import pytest

from tests.admin.helpers import (
    action_url,
    both_engines,
    choose,
    get_page,
    history_url,
    job_url,
    logged,
    messages,
    parse,
    post_forms,
    queue_url,
    run,
    start,
    submit,
)
from tests.queues.batches.helpers import Tasks, cancelled_batch, fail_next, failed_batch, summary
from tests.steps.test_state import recording, run_slice
from vtrr_django.domain.job.progress import Report
from vtrr_django.models import Batch, BatchMember, FailedJob
from vtrr_django.queues.batches.callback import without_payload
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite")

TEXT = "<b>private</b>"


def badges(page):
    return [badge.text for badge in page.select(".vtrr-state")]


@pytest.mark.extended
def test_a_running_job_shows_its_progress_and_can_be_stopped(queue, root, staff):
    batch, [job_id] = Tasks(queue).batch("ok")
    [job], url = queue.lease(1), job_url(queue, job_id)
    queue.source.save_progress(
        [Report(job.id, job.token, job.enqueued_at, "a", (1500, 3000, TEXT))]
    )
    for page_url in (url, queue_url(queue, "jobs", "leased")):
        page = get_page(root, page_url)
        assert (page.one("progress").attrs["value"], TEXT in page.text) == ("1500", True)
        assert "private" not in get_page(staff("view_queuestate"), page_url).text
    assert queue_url(queue, "batch", batch) in get_page(root, url).urls

    submit(root, get_page(root, url), "stop")

    page = get_page(root, url)
    assert (badges(page), post_forms(page)) == (["Running", "Stop requested"], [])
    assert badges(get_page(root, queue_url(queue, "jobs", "leased"))) == ["Stop requested"]
    assert job_id in logged()[0]
    assert queue.release(job)
    run_jobs(queue)
    assert badges(get_page(root, url)) == ["Stopped"]


@pytest.mark.extended
def test_batches_are_listed_and_cancelled(queue, root, staff, monkeypatch):
    monkeypatch.setattr("vtrr_django.admin.queues.batches.PER_PAGE", 1)
    tasks, viewer = Tasks(queue), staff("view_queuestate")
    batch, ids = tasks.batch("fail", "ok")
    assert queue.fail(queue.lease(1)[0], ValueError(TEXT))
    tasks.batch(key="b")
    url, list_url = queue_url(queue, "batch", batch), queue_url(queue, "batches")
    assert list_url in get_page(viewer, queue_url(queue)).urls
    first = get_page(viewer, list_url)
    assert badges(first) == ["Finished"]
    for query in (first.one("a", rel="next").attrs["href"], "?unfinished=1", "?partition=a"):
        assert url in get_page(viewer, list_url + query).urls
    page = get_page(viewer, url)
    assert ("ValueError" in page.text, "private" in page.text, post_forms(page)) == (
        True,
        False,
        [],
    )
    page = get_page(root, url)
    assert TEXT in page.text
    assert {job_url(queue, job_id) for job_id in ids} < set(page.urls)

    submit(root, page, "cancel_batch")
    submit(root, page, "cancel_batch")

    assert (badges(get_page(root, url)), len(logged())) == (["Cancelled"], 1)
    assert staff("see_payloads").get(url).status_code == 403
    assert root.get(queue_url(queue, "batch", "unknown")).status_code == 404


def test_a_batch_has_a_name(queue, staff):
    tasks, viewer = Tasks(queue), staff("view_queuestate")
    with queue.batch(partition_key="a", name=TEXT) as batch:
        job_id = tasks.work.enqueue()
    urls = [
        queue_url(queue, "batches"),
        queue_url(queue, "batch", batch.id),
        job_url(queue, job_id),
    ]
    assert [TEXT in get_page(viewer, url).text for url in urls] == [True] * 3


@both_engines
def test_a_discarded_member_has_no_link(queue, root):
    batch, [discarded, kept] = Tasks(queue).batch("ok", "ok")
    fail_next(queue, 2)
    queue.discard([discarded])

    members = get_page(root, queue_url(queue, "batch", batch)).one(".vtrr-members")

    assert members.urls == [job_url(queue, kept)]
    assert ["discarded" in row.text for row in members.select("tr") if discarded in row.text] == [
        True
    ]


def test_batches_and_members_of_a_removed_queue_link_to_no_missing_page(queue, root):
    batch, [failed, pending] = Tasks(queue).batch("ok", "ok")
    fail_next(queue)
    for model in (BatchMember, FailedJob):
        model.objects.update(queue="removed")

    page = get_page(root, queue_url(queue, "batch", batch))
    assert [url for table in page.select(".vtrr-members") for url in table.urls] == [
        history_url(FailedJob.objects.get(id=failed))
    ]
    Batch.objects.update(queue="removed")
    page = get_page(root, job_url(queue, pending))
    assert (batch in page.text, batch in page.links) == (True, False)


def test_a_job_that_has_yielded_can_be_stopped(queue, root):
    url = job_url(queue, queue.task(recording([])).enqueue(partition_key="a"))
    run_slice(queue)
    submit(root, get_page(root, url), "stop")
    assert badges(get_page(root, url)) == ["Stopped"]
    assert "Stopped 1 job" in logged()[0]


def test_a_batchs_page_has_its_stages_and_says_if_it_cannot_call_back(queue, root):
    batch, ids = failed_batch(Tasks(queue), 2)
    Batch.objects.update(callback_job=without_payload(Batch.objects.get().callback_job))
    url = queue_url(queue, "batch", batch)
    assert "will not run again" not in get_page(root, url).text

    response = root.post(action_url(queue, "requeue"), {"id": ids[0]})

    assert [message[0] for message in messages(response)] == ["success", "warning"]
    page = get_page(root, url)
    assert "will not run again" in page.text
    assert [cell.text for cell in page.select(".vtrr-stages td")][1:] == ["0", "1", "0", "1"]


@pytest.mark.parametrize("how", ["queue", "all matches", "ticked", "copy"])
def test_bulk_requeues_skip_cancelled_work(queue, root, how):
    tasks = Tasks(queue)
    cancelled_batch(tasks)
    failed_batch(tasks)
    rows = list(FailedJob.objects.order_by("seq"))
    if how == "queue":
        page = get_page(root, queue_url(queue, "requeue"))
        found = messages(submit(root, page, "requeue"))
    else:
        choice = ("copy" if how == "copy" else "requeue", "", rows if how == "ticked" else None)
        page, found = parse(choose(root, *choice)), run(root, *choice)
    assert "2 stopped or cancelled jobs will be skipped" in page.text
    assert found == [("success", 1), ("warning", 2)]
    assert run(root, "requeue", rows=rows[:1]) == [("success", 1)]
    run_jobs(queue)
    assert tasks.ran == ["ok", "first"]


def test_a_batch_does_not_end_between_the_requests_of_a_bulk_action(queue, root, monkeypatch):
    batch, _ = failed_batch(tasks := Tasks(queue), 4)
    monkeypatch.setattr("vtrr_django.admin.bulk.chunks.CHUNK_SIZE", 1)
    monkeypatch.setattr("vtrr_django.admin.bulk.chunks.REQUEST_SECONDS", 0)
    url = start(root, "requeue").url
    for _ in range(2):
        run_jobs(queue)
        root.post(url)
    run_jobs(queue)
    assert tasks.calls == []
    root.post(url, {"stop": ""})
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=3, failed=1, run=2)]
