"""Calls to delay() don't wait for their own transaction, or for each other."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.auth.models import Group
from django.db import transaction

from tests.contrib.celery.fair.project.tasks import add
from tests.contrib.celery.fair.site import outcome
from tests.races.waiting import until
from vtrr_django import signals, tenant
from vtrr_django.contrib.celery.fair import threads

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.fixture(scope="module")
def site(open_site):
    with open_site("postgres", "redis") as site:
        yield site


@pytest.fixture
def groups(site):
    """A queryset with one row, which a receiver renames after the tenant of each job."""

    def receiver(partition_keys, **kwargs):
        rows.update(name=partition_keys[0])

    rows = Group.objects.using(site.store.alias)
    rows = rows.filter(pk=rows.create(name="new").pk)
    signals.job_enqueued.connect(receiver)
    yield rows
    signals.job_enqueued.disconnect(receiver)


def test_a_receiver_can_update_a_row_that_the_sender_has_locked(site, groups, key):
    with site.start_worker("threads"), transaction.atomic(site.store.alias):
        groups.update(name="locked")
        assert outcome(add.delay(1, 2)) == 3
        assert groups.get().name == key


def test_a_receiver_can_query_although_the_sender_is_a_coroutine(site, groups, key):
    async def view():
        add.delay(1, 2)

    asyncio.run(view())
    assert groups.get().name == key


def test_calls_that_the_store_does_not_answer_block_no_other(site, monkeypatch):
    enqueue, answer, blocked = site.queue.engine.enqueue, threading.Event(), []

    def hang(jobs, shares):
        if jobs[0].partition_key == "blocked":
            blocked.append(jobs)
            answer.wait()
        return enqueue(jobs, shares)

    monkeypatch.setattr(site.queue.engine, "enqueue", hang)
    count, send = site.app.conf.broker_pool_limit + 1, tenant("blocked")(site.app.send_task)
    with ThreadPoolExecutor(count) as pool:
        try:
            calls = [pool.submit(send, add.name, ignore_result=True) for _ in range(count)]
            until(lambda: len(blocked) == count, "all calls to reach the store", 20)
            add.delay(1, 2)
            assert len(site.jobs()) == 1
        finally:
            answer.set()
    assert [call.exception() for call in calls] == [None] * count


def test_a_burst_of_calls_shares_a_few_connections(site, monkeypatch):
    def query():
        Group.objects.using(site.store.alias).count()
        return threading.get_ident()

    monkeypatch.setattr(threads, "SLOW_SECONDS", 60)
    with ThreadPoolExecutor(50) as pool:
        assert len(set(pool.map(threads.call_apart, [query] * 200))) <= threads.QUICK_CALLS
