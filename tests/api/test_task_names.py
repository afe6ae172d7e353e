"""The tasks that a queue knows, and the note about those that its workers lack."""

import pytest

from tests.backend import tasks
from tests.contract.jobs import put
from vtrr_django.domain.job import UNKNOWN_TASK
from vtrr_django.domain.job.refusals import SKIPPED_BASE

pytestmark = pytest.mark.stores("sqlite", "redis")


def run(queue, *names):
    for name in names:
        put(queue.engine, "acme", task_name=name)
        assert queue.ack(*queue.lease())
    queue.measure()


def postpone(api, queue, task, reason):
    """Return a job as a remote worker does if it cannot run it."""
    [job_id] = api.publish({}, task=task)
    [job] = api.claim()
    snooze = {"kind": "snooze", "id": job_id, "token": job["token"], "delay": 3600}
    assert api.post("finish", {"outcomes": [snooze | {"reason": reason}]}).body["done"] == [True]
    queue.measure()
    return job_id


def note(api):
    [row] = api.send("GET", "/queues").body["queues"]
    return row["note"]


def test_a_task_is_known_if_it_is_registered_or_has_run(api, queue):
    queue.task(name="shop.ship", aliases=["old.ship"])(lambda self: None)
    run(queue, "remote.pack")
    postpone(api, queue, "shop.shpi", UNKNOWN_TASK)

    assert api.get("tasks").body == {"tasks": ["old.ship", "remote.pack", "shop.ship"]}


@pytest.mark.stores("sqlite")
def test_a_django_task_is_not_offered(api, queue, settings, monkeypatch):
    settings.TASKS = {"default": tasks.FAIR}
    monkeypatch.setattr("vtrr_django.backend.jobs.declared_names", lambda name: {"shop.report"})
    run(queue, "shop.report", "remote.pack")

    assert api.get("tasks").body == {"tasks": ["remote.pack"]}


@pytest.mark.stores("sqlite")
def test_the_closest_tasks_are_suggested(api, queue):
    send, remind = "billing.tasks.send_invoice", "billing.tasks.send_invoice_reminder"
    run(queue, send, remind)

    for given, expected in {
        send: [send],
        "billing.tasks.send_invioce": [send],
        "biling.tasks.send_invoice_reminder": [remind],
        "send_invoice": [send],
        "billing.tasks.zip": [],
    }.items():
        assert api.get("tasks", task=given).body == {"tasks": expected}, given


def test_the_note_names_the_task_that_the_workers_lack(api, queue):
    put(queue.engine, "acme", task_name="shop.later", delay=3600)
    postpone(api, queue, "shop.shpi", UNKNOWN_TASK)

    assert note(api).endswith("not registered in the workers: 'shop.shpi'.")
    queue.purge()
    assert note(api) == ""


@pytest.mark.stores("sqlite")
def test_the_note_does_not_call_a_refused_task_unregistered(api, queue):
    postpone(api, queue, "shop.ship", SKIPPED_BASE)

    assert "refuse" in note(api)
