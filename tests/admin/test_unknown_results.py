"""A write can be applied although its reply never arrives."""

import sqlite3
from contextlib import closing, contextmanager
from unittest.mock import Mock

import pytest
from django.db import OperationalError, connections

from tests.admin.helpers import (
    RUN,
    TASK,
    action_url,
    add_failed,
    add_retries,
    confirmation,
    error_message,
    failed_ids,
    form_data,
    intercept,
    logged,
    tenant_stats,
)
from tests.contract.jobs import put
from tests.network.conftest import _short_deadlines, site
from tests.races.waiting import until
from vtrr_django import StoreUnavailable, get_queue
from vtrr_django.admin.queues import QueueStateAdmin
from vtrr_django.db.store import lock_timeout

__all__ = ["_short_deadlines", "site"]

pytestmark = pytest.mark.stores("sqlite")

UNKNOWN = "The result is unknown."


def prepare(queue, action):
    """Return an action's form data, and a function that returns whether it has taken effect."""
    [job_id] = add_retries(queue, "acme")
    effects = {
        "cancel": lambda: queue.find(job_id) is None,
        "purge": lambda: queue.find(job_id) is None,
        "pause": lambda: tenant_stats(queue).paused,
        "configure": lambda: tenant_stats(queue).share == 3,
        "run_now": lambda: queue.depth().now >= queue.job(job_id).ready_at,
    }
    return {"id": job_id, "partition": "acme", "share": 3}, effects[action]


def assert_unknown(response):
    assert UNKNOWN in error_message(response)
    [entry] = logged()
    assert UNKNOWN in entry


@pytest.mark.extended
@pytest.mark.stores("postgres", "mariadb")
@pytest.mark.usefixtures("_short_deadlines")
@pytest.mark.parametrize(
    ("action", "statement"), [("cancel", "DELETE"), ("purge", "DELETE"), ("pause", "paused =")]
)
def test_a_commit_that_times_out(site, root, action, statement):
    queue = get_queue("default")
    data, has_taken_effect = prepare(queue, action)
    data = form_data(root, queue, action, **data)

    with site.relayed():
        lost = site.relay.trap(statement, "COMMIT")
        response = root.post(action_url(queue, action), data)

    assert lost.is_set()
    assert has_taken_effect()
    assert_unknown(response)


@contextmanager
def frozen_at(server, queue, monkeypatch, script):
    """Stop Redis just before it receives a script, and let it continue after the block."""
    run = queue.engine.commands.run

    def freeze_and_run(name, *args, **options):
        if name == script:
            server.freeze()
        return run(name, *args, **options)

    monkeypatch.setattr(queue.engine.commands, "run", freeze_and_run)
    try:
        yield
    finally:
        server.thaw()
        monkeypatch.undo()


@pytest.mark.extended
@pytest.mark.stores("redis")
@pytest.mark.parametrize(
    ("action", "script"),
    [
        ("cancel", "cancel"),
        ("purge", "cancel"),
        ("pause", "set_partition"),
        ("configure", "set_partition"),
        ("run_now", "make_ready"),
    ],
)
def test_a_redis_that_stalls(store, disposable_redis, settings, root, monkeypatch, action, script):
    url = f"{disposable_redis.url()}?socket_timeout=0.5"
    settings.VTRR = {"QUEUES": {"stalling": {"ENGINE": "redis", "URL": url}}}
    queue = get_queue("stalling")
    data, has_taken_effect = prepare(queue, action)
    data = form_data(root, queue, action, **data)
    queue.cancel("x")  # A stalled Redis could not ask for a script that it doesn't have yet.
    queue.set_partition("globex", share=2)
    queue.engine.reschedule(["x"], 0.0)

    with frozen_at(disposable_redis, queue, monkeypatch, script):
        response = root.post(action_url(queue, action), data)

    until(has_taken_effect, "Redis to run the command")
    assert_unknown(response)


def test_a_lost_reply_is_logged_with_the_jobs_id(queue, root, monkeypatch):
    def lose_reply(original, job_ids, call):
        original(job_ids)
        raise StoreUnavailable("Timeout.")

    [job_id] = put(queue.engine, "acme")
    intercept(monkeypatch, "cancel", lose_reply)

    assert_unknown(root.post(action_url(queue, "cancel"), {"id": job_id}))
    assert logged() == [f"Tried to cancel 1 job. {UNKNOWN} Job ID: {job_id}."]


def test_a_timeout_before_the_write_has_changed_nothing(queue, root, monkeypatch):
    monkeypatch.setattr(queue.engine, "task_pauses", Mock(side_effect=StoreUnavailable("Timeout.")))

    response = root.post(action_url(queue, "pause_task"), {"task": TASK})

    assert (error_message(response), logged()) == ("Nothing was changed. Timeout.", [])


def test_a_lock_timeout_has_changed_nothing(queue, root):
    [job_id] = put(queue.engine, "acme")
    with closing(sqlite3.connect(connections["default"].settings_dict["NAME"])) as other:
        other.execute("BEGIN IMMEDIATE")
        with lock_timeout(0.05):
            response = root.post(action_url(queue, "cancel"), {"id": job_id})

    assert error_message(response).startswith("Nothing was changed.")
    assert (queue.depth().ready, logged()) == (1, [])


def test_the_result_is_shown_even_if_the_log_is_down(queue, root, monkeypatch, caplog):
    monkeypatch.setattr(queue, "cancel", Mock(side_effect=StoreUnavailable("Timeout.")))
    monkeypatch.setattr(QueueStateAdmin, "log_change", Mock(side_effect=OperationalError))

    assert UNKNOWN in error_message(root.post(action_url(queue, "cancel"), {"id": "x"}))
    assert f"Tried to cancel 1 job. {UNKNOWN} Job ID: x." in caplog.text


def test_a_bulk_action_says_that_its_last_chunk_is_unknown(queue, root, monkeypatch):
    def lose_reply(original, job_ids, call):
        original(job_ids)
        raise StoreUnavailable("Timeout.")

    add_failed("default", queue.name, 2)
    intercept(monkeypatch, "discard", lose_reply)

    response = root.post(RUN, confirmation(root, "discard"))

    assert "is unknown" in error_message(response)
    assert (failed_ids(), len(logged())) == (set(), 2)
