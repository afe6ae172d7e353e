"""``on_commit()`` callbacks keep the tenant of the block that registered them."""

import asyncio
from contextlib import suppress
from contextvars import copy_context
from functools import partial

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import connection, transaction
from django.db.transaction import atomic, on_commit
from django.http import HttpResponse
from django.urls import path

from tests.contract.stores import every_store
from vtrr_django import current_tenant, signals, tenant

pytestmark = [pytest.mark.stores("sqlite"), pytest.mark.all_versions]

urlpatterns = []


class Calls(list):
    """The label of each callback that has run, and the tenant that it had."""

    def register(self, label, **options):
        on_commit(lambda: self.append((label, current_tenant())), **options)


@pytest.fixture
def calls(store):
    return Calls()


def pending():
    return [callback for _, callback, _ in connection.run_on_commit]


@every_store
def test_each_callback_has_its_innermost_blocks_tenant(calls, store):
    register = partial(calls.register, using=store.history_alias)
    with tenant("request"), atomic(store.history_alias):
        register(1)
        with tenant("a"):
            register(2)
            with tenant("b"):
                register(3)
            with tenant(None):
                register(4)
            register(5)
        with suppress(KeyError), tenant(lambda: 42):
            register(6)
            raise KeyError
        register(7)
        assert calls == []
    assert calls == list(enumerate(["request", "a", "b", None, "a", "42", "request"], 1))


def test_a_savepoint_can_roll_back_inside_or_around_a_block(calls):
    with atomic():
        calls.register("before")
        with tenant("a"):
            calls.register("kept")
            with suppress(KeyError), atomic():
                calls.register("undone")
                raise KeyError
            calls.register("in its place")
        with suppress(KeyError), atomic(), tenant("b"):
            calls.register("undone")
            raise KeyError
        calls.register("after")
    assert calls == [("before", None), ("kept", "a"), ("in its place", "a"), ("after", None)]


def test_a_block_leaves_alone_another_contexts_callback_after_a_rollback(calls):
    outside = copy_context()
    with atomic(), tenant("a"):
        with suppress(KeyError), atomic():
            calls.register("undone")
            raise KeyError
        outside.run(calls.register, "in its place")
    assert calls == [("in its place", None)]


def test_concurrent_coroutines_share_a_transaction(calls):
    async def register(key, barrier):
        with tenant(key):
            await barrier.wait()
            await sync_to_async(calls.register)(key)
            await barrier.wait()

    async def fan_out():
        barrier = asyncio.Barrier(2)
        await asyncio.gather(register("a", barrier), register("b", barrier))

    with tenant("request"), atomic():
        async_to_sync(fan_out)()
    assert sorted(calls) == [("a", "a"), ("b", "b")]


def test_only_a_robust_callbacks_exception_is_logged(calls, caplog):
    def fail():
        raise KeyError(current_tenant())

    with pytest.raises(KeyError, match="strict"), atomic():
        with tenant("robust"):
            on_commit(func=fail, robust=True)
            calls.register("next")
        with tenant("strict"):
            on_commit(fail)
            calls.register("skipped")
    assert (calls, current_tenant()) == ([("next", "robust")], None)
    assert fail.__qualname__ in caplog.text


def test_a_library_finds_its_own_callback(store):
    flush = partial(int, "1")
    with tenant("outer"), atomic():
        on_commit(flush)
        with tenant("inner"):
            on_commit(flush)
            assert [one is flush for one in pending()] == [True, True]
        first, second = pending()
        assert first is flush
        assert (second, second.args, isinstance(second, partial)) == (flush, ("1",), True)
        second.is_full = True
    assert flush.is_full


def test_a_test_case_captures_each_callback_once(calls, django_capture_on_commit_callbacks):
    def register_another():
        calls.register("nested")

    with atomic():
        with django_capture_on_commit_callbacks(execute=True) as captured, tenant("a"):
            calls.register("first")
            on_commit(register_another)
        transaction.set_rollback(True)
    assert (calls, len(captured)) == ([("first", "a"), ("nested", "a")], 3)


@pytest.mark.stores("sqlite", "redis")
def test_a_view_with_atomic_requests(make_queue, settings, client, monkeypatch):
    task = (queue := make_queue()).task(lambda self: None)
    settings.VTRR = settings.VTRR | {"REQUEST_TENANT": lambda request: "staff"}
    settings.MIDDLEWARE = ["vtrr_django.middleware.tenant_middleware"]
    settings.ROOT_URLCONF = __name__
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)

    def upload(request):
        with tenant("acme"):
            on_commit(task.enqueue)
        on_commit(task.enqueue)
        return HttpResponse()

    urlpatterns[:] = [path("", upload)]
    assert client.post("/").status_code == 200
    assert sorted(job.partition_key for job in queue.jobs().jobs) == ["acme", "staff"]


@pytest.mark.stores("sqlite", "redis")
def test_our_own_callbacks_outlast_their_blocks(make_queue):
    task, seen = (queue := make_queue()).task(lambda self: None), []

    def receiver(**details):
        seen.append(current_tenant())

    signals.job_enqueued.connect(receiver, sender=queue)
    with atomic():
        for key in "aab":
            with tenant(key):
                seen.append(task.using(msg_id=key).enqueue())
        with queue.batch(partition_key="c"), atomic(), tenant("d"):
            task.enqueue()
    assert seen[0] == seen[1] != seen[2]
    assert seen[3:6] == ["a", "a", "b"]
    assert sorted(job.partition_key for job in queue.jobs().jobs) == ["a", "b", "d"]
