"""Batches, progress and stopping in the admin."""

import pytest

from tests.admin.helpers import get_page, job_url, logged, post_forms, queue_url, submit
from tests.batches.helpers import Tasks
from tests.steps.test_state import recording, run_slice
from vtrr_django.domain.job.progress import Report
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


def test_a_job_that_has_yielded_can_be_stopped(queue, root):
    url = job_url(queue, queue.task(recording([])).enqueue(partition_key="a"))
    run_slice(queue)
    submit(root, get_page(root, url), "stop")
    assert badges(get_page(root, url)) == ["Stopped"]
    assert "Stopped 1 job" in logged()[0]
