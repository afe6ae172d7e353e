"""Paused jobs don't look like other jobs."""

import pytest

from tests.admin.helpers import both_engines, get_page, queue_url
from tests.contract.jobs import put
from tests.contract.stores import every_store

pytestmark = pytest.mark.stores("sqlite")

INVOICE = "billing.send_invoice"


def states(client, queue, *page, **query):
    rows = get_page(client, queue_url(queue, *page, **query)).select(".vtrr-jobs tbody tr")
    return {row.one(".vtrr-id a").text: row.texts(".vtrr-state") for row in rows}


@both_engines
@pytest.mark.parametrize("paused", ["tenant", "task", "queue"])
def test_a_paused_job_is_not_shown_as_ready(queue, root, paused):
    [running] = put(queue.engine, "acme", task_name=INVOICE)
    queue.lease()
    if paused == "task":
        queue.pause_task(INVOICE)
    elif paused == "tenant":
        queue.pause("acme")
    else:
        queue.pause()
    [ready], [other] = put(queue.engine, "acme", task_name=INVOICE), put(queue.engine, "globex")
    [later] = put(queue.engine, "acme", task_name=INVOICE, delay=3600)
    others = ["Paused"] if paused == "queue" else []

    assert states(root, queue, "jobs", "ready") == {ready: ["Paused"], other: others}
    assert states(root, queue, "jobs", "scheduled") == {later: ["Paused"]}
    assert states(root, queue, "jobs", "leased") == {running: []}
    assert states(root, queue, "search", partition="acme") == {
        ready: ["Paused"],
        later: ["Scheduled", "Paused"],
        running: ["Running"],
    }
    assert states(root, queue, "search", q=other) == {other: others or ["Ready"]}


@pytest.fixture
def backlog(queue):
    """Three jobs of a paused task for one tenant, and other work for two more."""
    put(queue.engine, *["invoices"] * 3, task_name=INVOICE)
    put(queue.engine, "invoices", *["delayed"] * 2, delay=3600)
    put(queue.engine, "busy")
    queue.pause_task(INVOICE)


@every_store
def test_a_paused_tasks_jobs_count_as_their_tenants_backlog(queue, root, backlog):
    rows = get_page(root, queue_url(queue)).select("#partitions tbody tr")
    assert [(row.one("th").text, *row.texts("td")[:2]) for row in rows] == [
        ("invoices", "0 + 3 paused", "Task paused"),
        ("busy", "1", "Waiting"),
        ("delayed", "0", "Scheduled"),
    ]

    page = get_page(root, queue_url(queue, "partition", key="invoices"))
    note = page.one(".vtrr-note")
    assert note.links == {INVOICE: queue_url(queue, "tasks")}
    assert note.text.endswith(". 3 of this tenant's scheduled jobs are on hold.")
    assert page.texts(".vtrr-bar .vtrr-state") == ["Task paused"]
    assert get_page(root, queue_url(queue, "partition", key="delayed")).texts(".vtrr-note") == []


def test_paused_jobs_beyond_the_counted_ones_are_not_ignored(queue, root, backlog, limits):
    limits(task_page=1, paused_pages=1)
    rows = get_page(root, queue_url(queue)).select("#partitions tbody tr")
    assert (rows[0].one("th").text, rows[0].texts("td")[0]) == ("invoices", "0 + at least 1 paused")
    page = get_page(root, queue_url(queue, "partition", key="invoices"))
    assert "At least 1 of" in page.one(".vtrr-note").text
