"""What an action reports and logs when the store fails after part of the work."""

from unittest.mock import Mock

import pytest

from tests.admin.helpers import (
    action_url,
    both_engines,
    error_message,
    fail_jobs,
    failed_ids,
    form_data,
    intercept,
    logged,
    messages,
    open_and_confirm,
    tenant_stats,
)
from tests.admin.html import numbers
from tests.contract.jobs import put
from vtrr_django import Queue
from vtrr_django.admin.queues import actions
from vtrr_django.engines.redis import engine as redis
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.outbox import Outbox
from vtrr_django.engines.sql import engine as orm
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.reclaim import Reclaimer
from vtrr_django.exceptions import StoreUnavailable

pytestmark = pytest.mark.stores("sqlite")

WHY = "the store went away"


def fail_at(monkeypatch, owner, name, call, *, script=""):
    """Make the n-th call of a method fail. With ``script``, count only that Redis script."""
    works, calls = getattr(owner, name), 0

    def fail(self, *args, **options):
        nonlocal calls
        calls += not script or args[0] == script
        if calls == call and (not script or args[0] == script):
            raise StoreUnavailable(WHY)
        return works(self, *args, **options)

    monkeypatch.setattr(owner, name, fail)


@pytest.fixture
def in_twos(queue, monkeypatch):
    """Use batches of two jobs. Return a function that makes an action's second batch fail."""
    monkeypatch.setattr(orm, "_CHUNK_SIZE", 2)
    monkeypatch.setattr(redis, "_CHUNK", 2)

    def fail_second_chunk(verb):
        if queue.config.engine == "orm":
            methods = {"requeue": "_requeue", "cancel": "_remove", "purge": "_remove"}
            fail_at(monkeypatch, orm.SQLEngine, methods[verb], 2)
        elif verb == "requeue":
            fail_at(monkeypatch, Outbox, "requeue", 2)
        else:
            fail_at(monkeypatch, Commands, "run", 2, script=verb)

    return fail_second_chunk


def assert_interrupted(response, done):
    assert WHY in error_message(response)
    assert numbers(error_message(response))[0] == done
    [entry] = logged()
    assert numbers(entry) == [done]
    assert "error" in entry


@both_engines
@pytest.mark.parametrize("by_id", [True, False])
def test_interrupted_requeue(queue, root, in_twos, by_id):
    job_ids = fail_jobs(queue, 3)
    in_twos("requeue")

    data = form_data(root, queue, "requeue", id=job_ids if by_id else [])
    assert_interrupted(root.post(action_url(queue, "requeue"), data), 2)
    assert queue.depth().ready == 2


def test_interrupted_requeue_adds_up_all_batches(queue, root, limits, monkeypatch):
    def fail_second_call(original, job_ids, call):
        requeued = original(job_ids)
        if call == 1:
            return requeued
        error = StoreUnavailable(WHY)
        error.done = len(requeued)
        raise error

    fail_jobs(queue, 5)
    limits(requeue_chunk=2, requeue_seconds=120)
    intercept(monkeypatch, "requeue", fail_second_call)

    assert_interrupted(open_and_confirm(root, queue, "requeue"), 4)


@both_engines
@pytest.mark.parametrize(
    ("action", "since", "removal"),
    [("cancel", "", "cancel"), ("purge", "", "cancel"), ("purge", "1", "purge")],
)
def test_interrupted_removal(queue, root, in_twos, action, since, removal):
    data = form_data(root, queue, action, id=put(queue.engine, *["acme"] * 5), since=since)
    in_twos(removal)

    assert_interrupted(root.post(action_url(queue, action), data), 2)
    assert queue.depth().ready == 3


@both_engines
def test_interrupted_discard(queue, in_twos, monkeypatch):
    job_ids = fail_jobs(queue, 5)
    owner = type(queue.engine._history) if queue.config.engine == "orm" else Outbox
    fail_at(monkeypatch, owner, "discard", 2)

    with pytest.raises(StoreUnavailable) as caught:
        queue.discard(job_ids)

    assert (caught.value.done, len(failed_ids())) == (2, 3)


@both_engines
def test_interrupted_reclaim(store, queue, root, monkeypatch):
    put(queue.engine, *["acme"] * 3)
    queue.lease(3, "crashed")
    store.lapse(queue.name, "crashed")
    fail_at(monkeypatch, Reclaimer, "sweep", 1)
    monkeypatch.setattr(redis, "_RECLAIMS_PER_SCRIPT", 2)
    fail_at(monkeypatch, Commands, "run", 2, script="reclaim")

    assert_interrupted(root.post(action_url(queue, "reclaim")), 2 if store.name == "redis" else 3)


@pytest.mark.parametrize(
    ("action", "field", "value"),
    [("pause", "paused", True), ("configure", "share", 3), ("configure", "limit", 4)],
)
def test_saved_setting_is_logged_despite_an_error(queue, root, monkeypatch, action, field, value):
    put(queue.engine, "acme")
    fail_at(monkeypatch, Partitions, "refresh", 1)

    response = root.post(action_url(queue, action), {"partition": "acme", field: value})

    assert WHY in error_message(response)
    assert getattr(tenant_stats(queue), field) == value
    assert "acme" in logged()[0]


def test_requeue_succeeds_even_if_counting_the_rest_fails(queue, root, monkeypatch):
    fail_jobs(queue, 3)
    monkeypatch.setattr(actions, "count_failed", Mock(side_effect=StoreUnavailable(WHY)))

    assert messages(open_and_confirm(root, queue, "requeue")) == [("success", 3)]
    assert numbers(*logged()) == [3]


def test_a_stop_is_logged_even_if_reading_the_job_back_fails(queue, root, monkeypatch):
    [job_id] = put(queue.engine, "acme")
    queue.lease()
    fail_at(monkeypatch, Queue, "find", 1)

    response = root.post(action_url(queue, "stop"), {"id": job_id})

    assert "The result is unknown." in error_message(response)
    assert job_id in logged()[0]
