"""What one job leaves in its thread, and what the next one finds there: another tenant's."""

from __future__ import annotations

import asyncio
import decimal
from collections.abc import Callable
from contextvars import ContextVar, Token
from functools import partial
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches
from django.db import connection, connections
from django.utils import timezone, translation

from tests.worker.fakes import MemorySource, burst
from vtrr_django import get_queue
from vtrr_django.connections import DjangoHooks
from vtrr_django.domain.job import LeasedJob
from vtrr_django.execution.connections.async_jobs import run_on_own_loop
from vtrr_django.signals import job_started
from vtrr_django.testing import run_jobs
from vtrr_django.worker import NoHooks

tenant = ContextVar("tenant", default="nobody")
CLEAN = (settings.LANGUAGE_CODE, settings.TIME_ZONE, "nobody")


def look() -> tuple[Any, ...]:
    return translation.get_language(), timezone.get_current_timezone_name(), tenant.get()


def leave(label: str) -> None:
    translation.activate("de")
    timezone.activate("Asia/Tokyo")
    tenant.set(label)


def function(seen: list[tuple[Any, ...]]) -> Callable[..., object]:
    def job(context: Any, label: str) -> None:
        seen.append(look())
        leave(label)

    return job


def coroutine(seen: list[tuple[Any, ...]]) -> Callable[..., object]:
    async def job(context: Any, label: str) -> None:
        seen.append(look())
        await asyncio.sleep(0)
        leave(label)

    return partial(run_on_own_loop, job)


def coroutine_with_a_thread(seen: list[tuple[Any, ...]]) -> Callable[..., object]:
    async def job(context: Any, label: str) -> None:
        seen.append(await sync_to_async(look)())
        await sync_to_async(leave)(label)
        await sync_to_async(leave, thread_sensitive=False)(label)

    return partial(run_on_own_loop, job)


@pytest.mark.parametrize("kind", [function, coroutine, coroutine_with_a_thread])
@pytest.mark.parametrize("limits", [{}, {"soft_time_limit": 60, "time_limit": 60}])
def test_context_of_one_job_is_not_that_of_the_next(kind, limits):
    source, seen = MemorySource(), []  # type: ignore[var-annotated]
    source.task(kind(seen), **limits)
    for number in range(5):
        source.put(f"tenant {number}")
    assert burst(source).succeeded == 5
    assert seen == [CLEAN] * 5
    assert look() == CLEAN


@pytest.mark.stores("sqlite")
def test_a_job_does_not_reset_the_time_zone_of_another_thread(make_queue):
    queue = make_queue()

    @queue.task
    def report(self):
        timezone.activate("Europe/Paris")
        timezone.deactivate()  # As at the end of override(). asgiref 3.9.0 affects all threads.

    report.enqueue(partition_key="acme")
    with timezone.override("Asia/Tokyo"):
        assert queue.worker().run_burst().succeeded == 1
        assert timezone.get_current_timezone_name() == "Asia/Tokyo"


@pytest.mark.stores("sqlite")
def test_a_job_does_not_change_the_next_ones_decimal_context(make_queue):
    queue, seen = make_queue(), []

    @queue.task
    def round_down(self):
        seen.append(decimal.getcontext().prec)
        decimal.getcontext().prec = 3

    round_down.queue("acme", [{}, {}])
    with decimal.localcontext(prec=10):
        run_jobs(queue)
    assert seen == [10, 10]


def test_hooks_and_listeners_share_the_context_of_their_job():
    """Who binds something to log records for each job, and undoes it."""
    tokens: list[Token[str]] = []
    seen: list[tuple[str, str]] = []

    class Source(MemorySource):
        def job_started(self, job: LeasedJob, worker_id: str) -> None:
            seen.append(("started", tenant.get()))
            tenant.set(job.id)

    class Hooks(NoHooks):
        def before_job(self) -> None:
            tokens.append(tenant.set("before"))

        def after_job(self) -> None:
            seen.append(("after", tenant.get()))
            tenant.reset(tokens.pop())

    source = Source()
    source.task(lambda context: seen.append(("job", tenant.get())))
    ids = [source.put(), source.put()]
    burst(source, hooks=Hooks())
    assert seen == [
        (what, told)
        for job_id in ids
        for what, told in (("started", "before"), ("job", job_id), ("after", job_id))
    ]
    assert tokens == []


def test_caches_are_kept_between_jobs_even_if_one_is_broken(settings):
    settings.CACHES = {"default": {"BACKEND": "not.here"}, "other": settings.CACHES["default"]}
    source, seen = MemorySource(), []  # type: ignore[var-annotated]
    source.task(lambda context: seen.append(caches["other"]))
    source.put()
    source.put()
    assert burst(source, hooks=DjangoHooks()).succeeded == 2
    assert seen[0] is seen[1]


@pytest.mark.django_db(transaction=True)
def test_a_receiver_can_give_each_job_a_new_connection(settings):
    def reconnect(**kwargs):
        connections["default"].close()
        del connections["default"]

    drivers: list[Any] = []
    settings.VTRR = {"QUEUES": {"kept": {}}}
    queue = get_queue("kept")

    @queue.task
    def job(self: Any) -> None:
        connection.ensure_connection()
        drivers.append(connection.connection)

    for key in ("a", "b"):
        job.queue(partition_key=key, tasks=[{}, {}])
    job_started.connect(reconnect)
    try:
        assert queue.worker(burst=True, concurrency=1, poll_interval=0.01).run().succeeded == 4
    finally:
        job_started.disconnect(reconnect)
    assert len(set(drivers)) == 4
