"""A task's name means that one task in every filter and search."""

import pytest

from tests.admin.helpers import (
    COMPLETED,
    FAILED,
    add,
    add_failed,
    add_retries,
    both_engines,
    choose,
    confirm_run,
    error_message,
    failed_ids,
    get_page,
    ids,
    messages,
    parse,
    queue_url,
    submit,
)
from tests.admin.test_history_lists import assert_lists, job_ids
from tests.admin.test_retries import find_all, listed, scheduled
from tests.contract.jobs import put
from tests.contract.stores import every_store
from vtrr_django import get_queue
from vtrr_django.models import CompletedJob

pytestmark = pytest.mark.stores("sqlite")

INVOICE, REMINDER = "billing.send_invoice", "billing.send_invoice_reminder"
each_spelling = pytest.mark.parametrize("typed", [INVOICE, " send_invoice "])


def found(client, queue, **query):
    return set(get_page(client, queue_url(queue, "search", **query)).texts("tbody .vtrr-id"))


@every_store
@each_spelling
def test_only_the_named_tasks_retries_are_found_and_run(queue, root, typed):
    invoices = add_retries(queue, "acme", task_name=INVOICE)
    reminders = add_retries(queue, "acme", task_name=REMINDER)

    assert listed(get_page(root, queue_url(queue, "retries", task=typed))) == invoices
    assert found(root, queue, task=typed) == set(invoices)
    confirmation = find_all(root, queue, task=typed)
    assert f"Task: \u2068{INVOICE}\u2069." in confirmation.text
    confirm_run(root, confirmation)
    assert scheduled(queue) == set(reminders)


@every_store
@each_spelling
def test_only_the_named_tasks_history_is_found_and_requeued(queue, root, typed):
    alias, query = queue.config.database, f"queue={queue.name}&q={typed}"
    failed = add_failed(alias, queue.name, task_name=INVOICE)
    others = add_failed(alias, queue.name, task_name=REMINDER)
    others += add_failed(alias, queue.name, reason=f"Could not call {INVOICE}")
    completed = add(CompletedJob, alias, queue.name, task_name=INVOICE)
    add(CompletedJob, alias, queue.name, task_name=REMINDER)

    assert_lists(root, FAILED, {query: failed})
    assert_lists(root, COMPLETED, {query: completed})
    confirmation = parse(choose(root, "requeue", f"?{query}"))
    assert f"task: {INVOICE})" in confirmation.text
    submit(root, confirmation)
    assert failed_ids(alias) == ids(others)


@every_store
@pytest.mark.parametrize("known_from", ["code", "backlog"])
def test_a_task_without_matches_does_not_stand_for_a_longer_name(queue, root, known_from):
    def send_invoice(self): ...

    name = queue.task(send_invoice).name if known_from == "code" else INVOICE
    add_retries(queue, "acme", task_name=f"{name}_reminder")
    add_failed(queue.config.database, queue.name, task_name=f"{name}_reminder")
    add(CompletedJob, queue.config.database, queue.name, task_name=f"{name}_reminder")
    if known_from == "backlog":
        put(queue.engine, "globex", task_name=name)
    query = f"queue={queue.name}&q=send_invoice"

    assert listed(get_page(root, queue_url(queue, "retries", task="send_invoice"))) == []
    assert messages(root.post(queue_url(queue, "run_retries", task="send_invoice"))) == [("info",)]
    assert found(root, queue, task="send_invoice", partition="acme") == set()
    assert_lists(root, FAILED, {query: []})
    assert_lists(root, COMPLETED, {query: []})
    assert messages(choose(root, "requeue", f"?{query}")) == [("info",)]


def test_a_task_of_another_queue_does_not_take_a_short_name(queue, root, settings):
    declared = settings.VTRR
    settings.VTRR = {"QUEUES": {"removed": {}}}

    @get_queue("removed").task
    def weekly_digest(self): ...

    settings.VTRR = declared
    rows = add_failed("default", queue.name, task_name="mail.weekly_digest")
    assert_lists(root, FAILED, {"q=weekly_digest": rows})


def test_a_name_includes_the_tasks_aliases(queue, root):
    @queue.task(aliases=[INVOICE])
    def bill(self): ...

    retries = add_retries(queue, "acme", task_name=INVOICE)
    failed = add_failed("default", queue.name, task_name=INVOICE)

    assert listed(get_page(root, queue_url(queue, "retries", task="bill"))) == retries
    assert_lists(root, FAILED, {"q=bill": failed})


@both_engines
def test_the_confirmation_says_that_other_text_is_part_of_a_name(queue, root):
    for name in (INVOICE, REMINDER):
        add_retries(queue, "acme", task_name=name)
        add_failed("default", queue.name, task_name=name)

    retries = find_all(root, queue, task="invoice").text
    assert "Task name contains" in retries
    assert "Run 2 retries now" in retries
    assert "2 failed jobs (error or task contains: invoice)" in (
        parse(choose(root, "requeue", "?q=invoice")).text
    )


@both_engines
def test_a_name_of_several_tasks_selects_nothing(queue, root):
    for name in (INVOICE, "legacy.send_invoice"):
        add_retries(queue, "acme", task_name=name)
        add_failed("default", queue.name, task_name=name)

    for url in (
        *(queue_url(queue, page, task="send_invoice") for page in ("retries", "search")),
        f"{FAILED}?q=send_invoice",
    ):
        page = get_page(root, url)
        assert f"{INVOICE}, legacy.send_invoice" in page.one(".vtrr-trouble").text
        assert page.texts(".vtrr-id") == job_ids(page) == []
    assert INVOICE in error_message(root.post(queue_url(queue, "run_retries", task="send_invoice")))
    assert messages(choose(root, "requeue", "?q=send_invoice")) == [("info",)]
