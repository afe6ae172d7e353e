"""Pausing, resuming and purging one task."""

from unittest import mock

import pytest

from tests.admin.helpers import (
    QUEUES,
    both_engines,
    error_message,
    get_page,
    job_url,
    logged,
    messages,
    parse,
    queue_url,
    submit,
)
from tests.contract.jobs import put
from tests.queues.batches.helpers import Tasks
from vtrr_django import ConfigurationError, StoreUnavailable
from vtrr_django.models import Batch

pytestmark = pytest.mark.stores("sqlite")

INVOICE, THUMBNAIL = "billing.tasks.send_invoice", "media.tasks.thumbnail"


@pytest.fixture
def invoices(queue):
    """The ids of three waiting invoices. An earlier one has failed, and a thumbnail is waiting."""
    put(queue.engine, "acme", task_name=INVOICE)
    assert queue.fail(queue.lease(1)[0], "broken")
    queue.measure()
    put(queue.engine, "acme", task_name=THUMBNAIL)
    return put(queue.engine, "acme", "acme", "globex", task_name=INVOICE)


def waiting(queue):
    return sorted(job.task_name for one in ("ready", "scheduled") for job in queue.jobs(one).jobs)


def do(client, queue, verb, task=INVOICE):
    return client.post(queue_url(queue, "do", verb), {"task": task})


def purge_page(client, queue):
    return get_page(client, queue_url(queue, "purge_task", task="send_invoice"))


@both_engines
def test_a_task_is_paused_and_resumed_from_its_row(queue, root, invoices):
    url = queue_url(queue, "tasks")
    response = submit(root, get_page(root, url), "pause_task")
    assert (response.url, messages(response)) == (url, [("success",)])
    assert queue.paused_tasks() == [INVOICE]
    assert messages(do(root, queue, "pause_task")) == [("info",)]
    for overview in (QUEUES, queue_url(queue)):
        assert get_page(root, overview).links[INVOICE] == url

    page = get_page(root, url)
    assert page.texts("#tasks tbody th") == [f"{INVOICE} Paused"]
    assert messages(submit(root, page, "resume_task", "#paused")) == [("success",)]
    assert len(queue.lease(5)) == 4
    assert messages(do(root, queue, "resume_task")) == [("info",)]
    assert logged() == [f"Paused task {INVOICE}.", f"Resumed task {INVOICE}."]
    assert INVOICE not in get_page(root, queue_url(queue)).links


def test_a_task_without_attempts_is_paused_by_its_name(queue, root, invoices):
    url = queue_url(queue, "tasks")
    pause, purge = get_page(root, url).select("#tasks .vtrr-search button")
    assert purge["formaction"] == queue_url(queue, "purge_task")
    page = parse(root.get(pause["formaction"], {"task": " thumbnail "}))
    assert THUMBNAIL in page.one("#content").text
    assert queue.paused_tasks() == []
    assert submit(root, page, "pause_task").url == url
    assert get_page(root, url).texts("#paused th") == [THUMBNAIL]


def test_a_misspelled_name_gets_a_suggestion_and_changes_nothing(queue, root, invoices):
    suggestion, before = f"Did you mean '{INVOICE}'?", waiting(queue)
    for name in ("pause_task", "purge_task"):
        page = get_page(root, queue_url(queue, name, task="send_invoce"))
        assert suggestion in page.one("#content").text
        assert not page.select("#content form")
    purge = root.post(queue_url(queue, "purge_task", task="send_invoce"), {"since": 1})
    assert suggestion in error_message(purge)
    assert suggestion in error_message(do(root, queue, "pause_task", "send_invoce"))
    assert (queue.paused_tasks(), waiting(queue), logged()) == ([], before, [])


def test_a_pause_that_could_not_hold_is_refused(queue, root, invoices):
    with mock.patch.object(queue.source.pauser, "check", side_effect=ConfigurationError("broker")):
        assert "broker" in error_message(do(root, queue, "pause_task"))
    assert logged() == []


def test_changes_that_an_outage_interrupts_are_logged(queue, root, invoices):
    with mock.patch.object(queue.engine, "set_aside", side_effect=StoreUnavailable("down")):
        assert "Paused task" in error_message(do(root, queue, "pause_task"))
    assert (queue.paused_tasks(), len(logged())) == ([INVOICE], 1)
    queue.pause_task(INVOICE)
    with mock.patch.object(queue.engine, "restore", side_effect=StoreUnavailable("down")):
        assert "Resumed task" in error_message(do(root, queue, "resume_task"))
    assert (queue.paused_tasks(), len(logged())) == ([], 2)


def test_workers_finish_a_long_resume(queue, root, invoices, limits):
    queue.pause_task(INVOICE)
    limits(task_resume_seconds=0.0)
    page = parse(root.post(queue_url(queue, "do", "resume_task"), {"task": INVOICE}, follow=True))
    assert "Workers will make the rest of its jobs ready." in page.one(".messagelist").text
    assert not get_page(root, job_url(queue, invoices[0])).select(".vtrr-why form")
    assert queue.source.maintain_pauses(60) == (3, False)


def test_a_paused_job_has_no_due_time(queue, root, invoices):
    queue.pause_task(INVOICE)
    scheduled = get_page(root, queue_url(queue, "jobs", "scheduled"))
    found = get_page(root, queue_url(queue, "search", task="invoice", state="scheduled"))
    for page in (scheduled, found):
        assert page.texts(".vtrr-jobs .vtrr-state") == ["Paused"] * 3
        assert len(page.select(".vtrr-jobs tbody input")) == 3

    page = get_page(root, job_url(queue, invoices[0]))
    assert page.texts(".vtrr-bar .vtrr-state") == ["Paused"]
    assert "Due at" not in page.texts(".vtrr-pairs th")
    assert messages(submit(root, page, "resume_task")) == [("success",)]
    assert queue.paused_tasks() == []


@both_engines
def test_a_tasks_jobs_are_purged_after_a_confirmation(queue, root, invoices):
    queue.pause_task(INVOICE)
    tasks = get_page(root, queue_url(queue, "tasks"))
    page = get_page(root, tasks.one("#paused a")["href"])
    assert page.texts("#content form button") == ["Purge 3 jobs"]
    assert len(waiting(queue)) == 4
    response = submit(root, page)
    assert (response.url, messages(response)) == (tasks.url, [("success", 3)])
    assert waiting(queue) == [THUMBNAIL]
    assert logged() == [f"Purged 3 waiting jobs of task {INVOICE}."]
    assert not purge_page(root, queue).select("#content form")


def test_a_purge_warns_of_running_jobs(queue, root, invoices):
    assert len(queue.lease(3)) == 3
    assert messages(submit(root, purge_page(root, queue))) == [("success", 1), ("warning", 2)]


def test_a_batch_finishes_when_its_members_are_purged(queue, root):
    Tasks(queue).batch("ok")
    url = queue_url(queue, "purge_task", task=queue.jobs("ready").jobs[0].task_name)
    assert messages(submit(root, get_page(root, url))) == [("success", 1)]
    assert Batch.objects.get().finished_at is not None


@pytest.mark.parametrize(
    ("permission", "labels"),
    [("steer_queues", {"Resume", "Pause…"}), ("purge_queues", {"Purge…"}), ("see_payloads", set())],
)
def test_each_permission_shows_its_own_buttons(queue, staff, invoices, permission, labels):
    queue.pause_task(INVOICE)
    client = staff("view_queuestate", permission)
    page = get_page(client, queue_url(queue, "tasks"))
    assert {text.split()[0] for text in page.texts("#content .vtrr-button")} == labels
    response = client.get(queue_url(queue, "pause_task", task=INVOICE))
    assert response.status_code == (200 if permission == "steer_queues" else 403)
