"""Operators name a task in any ordinary way, and a wrong name changes nothing."""

import pytest

from tests.backend import tasks as django_tasks
from tests.backend.helpers import on
from tests.contract.jobs import put
from vtrr_django import Queue, ValidationError

pytestmark = pytest.mark.stores("sqlite")


@pytest.mark.parametrize("name", ["send_invoice", "tasks.send_invoice", " send_invoice\n"])
def test_the_module_can_be_omitted(shop, name):
    shop.queue.pause_task(name)
    assert shop.queue.paused_tasks() == ["billing.tasks.send_invoice"]


@pytest.mark.parametrize("method", [Queue.pause_task, Queue.resume_task, Queue.purge_task])
@pytest.mark.parametrize("name", ["send_invoce", "billing.task.send_invoice", "Send_Invoice"])
def test_a_misspelled_name_gets_a_suggestion(shop, method, name):
    shop.invoices([1])
    with pytest.raises(ValidationError, match=r"Did you mean 'billing\.tasks\.send_invoice'\?"):
        method(shop.queue, name)
    assert (shop.queue.paused_tasks(), shop.counts()) == ([], (1, 0, 0))


def test_another_task_of_the_same_module_is_not_suggested(shop):
    with pytest.raises(ValidationError, match=r"has no task 'billing\.tasks\.refund'\.$"):
        shop.queue.purge_task("billing.tasks.refund")


def test_a_waiting_jobs_exact_name_comes_before_a_declared_tasks_end(shop):
    put(shop.queue.engine, "a", task_name="thumbnail")
    shop.queue.pause_task("thumbnail")
    assert shop.queue.paused_tasks() == ["thumbnail"]


def test_an_ambiguous_name_is_refused(shop):
    shop.queue.task(name="legacy.send_invoice", bind=False)(shop._run)
    with pytest.raises(ValidationError, match=r"billing\.tasks\.send_invoice, legacy\.send_inv"):
        shop.queue.purge_task("send_invoice")


@pytest.mark.parametrize("name", ["", None, 5, "a\0b"])
def test_an_invalid_name_is_refused(shop, name):
    with pytest.raises(ValidationError, match="task"):
        shop.queue.pause_task(name)


def test_a_remote_workers_task_is_known_from_its_jobs_or_statistics(shop):
    shop.queue.put_all([{"task": "remote.ran"}, {"task": "remote.waits", "delay": 600}])
    shop.queue.ack(shop.queue.lease()[0])
    shop.queue.measure()
    for name in ("ran", "waits"):
        shop.queue.pause_task(name)
    assert shop.queue.paused_tasks() == ["remote.ran", "remote.waits"]


def test_a_django_task_is_known_before_its_first_job(shop, settings, monkeypatch):
    settings.TASKS = {"default": django_tasks.FAIR | {"QUEUES": []}}
    with pytest.raises(ValidationError, match="has no task 'echo'"):
        shop.queue.pause_task("echo")
    declared = on(shop.queue, django_tasks.echo)
    monkeypatch.setattr("tests.app.tasks.echo", declared, raising=False)
    shop.queue.pause_task("echo")
    assert shop.queue.paused_tasks() == [declared.module_path]
