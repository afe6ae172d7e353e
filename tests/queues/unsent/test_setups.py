"""``VTRRQueue``, ``make_fair()``, async views, fakeredis, and a queue with another ``DATABASE``."""

import asyncio
import uuid

import pytest
from django.db import transaction

from tests import launcher, services
from tests.queues.batches.helpers import Tasks, summary
from tests.queues.unsent.helpers import (
    database_down,
    down,
    drain,
    flush,
    killed_before_the_push,
    once,
    put,
    ready,
    records,
    restores,
)
from vtrr_django.models import Batch, CompletedJob, JobRecord
from vtrr_django.testing import run_jobs


def other_database(test):
    marker = pytest.mark.django_db(transaction=True, databases=["default", "postgres"])
    return pytest.mark.service("postgres")(marker(test))


@pytest.fixture
def app():
    with services.need_package("celery").Celery(broker="memory://", set_as_current=False) as app:
        yield app


@once
def test_a_vtrr_queue_is_restored_and_sends_triggers(app, server):
    from vtrr_django.contrib.celery import VTRRQueue

    name = f"v{uuid.uuid4().hex[:8]}"
    with server.client() as client, app.connection() as broker:
        vtrr = VTRRQueue(client, app, name=name, celery_queue=name)
        job = vtrr.task(name=name)(lambda self: None)
        job.queue(partition_key="a", tasks=[{"id": "1"}, {"id": "2"}])
        vtrr.queue.reclaim()
        flush(server)
        broker.default_channel.queue_purge(name)
        vtrr.queue.reclaim()
        assert [one.id for one in vtrr.queue.jobs().jobs] == ["1", "2"]
        assert broker.default_channel.queue_purge(name) > 0


@once
def test_make_fair_writes_no_record(app, queue):
    from vtrr_django.contrib.celery import make_fair

    make_fair(app, queues={"celery": queue.name})
    try:
        with transaction.atomic():
            app.send_task("resize")
            assert queue.depth().ready == 1
        queue.reclaim()
        assert records() == 0
    finally:
        queue.hold_for(None)


@once
@pytest.mark.django_db
def test_ordered_jobs_run_in_a_test_case(tasks, django_capture_on_commit_callbacks):
    with django_capture_on_commit_callbacks(execute=True):
        put(tasks.queue, "ABC", lock="x", ordered=True)
    run_jobs(tasks.queue)
    assert tasks.ran == list("ABC")


@once
def test_a_tenant_cancels_its_job_while_the_database_is_down(queue):
    ids = put(queue, "AB")
    queue.reclaim()
    with database_down():
        assert [queue.for_tenant(key).cancel(ids[:1]) for key in "ba"] == [[], ids[:1]]
    assert drain(queue) == ["B"]


def test_an_async_view_may_call_the_synchronous_method(tasks, server):
    async def view():
        return tasks.work.queue("a", [{"args": ["A"]}])

    asyncio.run(view())
    tasks.queue.reclaim()
    flush(server)
    tasks.queue.reclaim()
    assert drain(tasks.queue) == ["A"]


@once
def test_fakeredis_as_a_cache_that_is_cleared(settings, configure, caplog):
    from django.core.cache import caches
    from fakeredis import FakeRedisConnection

    options = {"CONNECTION_POOL_KWARGS": {"connection_class": FakeRedisConnection}}
    fake = {"LOCATION": f"redis://fake-{uuid.uuid4().hex}/0", "OPTIONS": options}
    settings.CACHES = {**settings.CACHES, "default": settings.CACHES["vtrr"] | fake}
    queue = configure(URL=None, CACHE="default")
    put(queue, "AB")
    queue.reclaim()
    caches["default"].clear()
    queue.reclaim()
    assert (drain(queue), restores(caplog)) == (["A", "B"], [2])


@other_database
def test_records_join_the_default_databases_transaction(configure, server):
    queue = configure(DATABASE="postgres")
    with transaction.atomic():
        put(queue, "X", lock="x", ordered=True)
        transaction.set_rollback(True)
    with killed_before_the_push():
        put(queue, "AB", lock="x", ordered=True)
    with down(server), transaction.atomic():
        put(queue, "C", id="k")
    queue.reclaim()
    flush(server)
    queue.reclaim()
    assert (sorted(ready(queue)), JobRecord.objects.using("postgres").count()) == (["A", "C"], 0)
    assert drain(queue)[2:] == ["B"]
    assert CompletedJob.objects.using("postgres").count() == 3


@other_database
@pytest.mark.parametrize("fault", ["none", "killed", "rollback"])
def test_a_batch_in_another_database(configure, fault, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.enqueuing.unsent.sending.CHUNK_JOBS", 1)
    tasks = Tasks(queue := configure(DATABASE="postgres"))
    with killed_before_the_push() if fault == "killed" else transaction.atomic():
        batch, _ = tasks.batch("ok", "fail", "ok")
        transaction.set_rollback(fault == "rollback")
    queue.source.sender.send(0, grace=0)
    run_jobs(queue)  # The batch must wait for the members that are still unsent.
    queue.reclaim()
    run_jobs(queue)
    expected = [] if fault == "rollback" else [summary(batch, completed=2, failed=1)]
    assert (tasks.calls, Batch.objects.using("postgres").count()) == (expected, len(expected))


PROJECT = """
import sys, django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

class OnlyInJobs:
    def db_for_read(self, model, **hints):
        return "jobs"

    db_for_write = db_for_read

    def allow_migrate(self, db, app_label, **hints):
        return db == "jobs"

folder, url, router = sys.argv[1:]
settings.configure(
    INSTALLED_APPS=["vtrr_django"],
    DATABASES={
        name: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/{name}"}
        for name in ("default", "jobs")
    },
    DATABASE_ROUTERS=[router],
    VTRR={"QUEUES": {"default": {"ENGINE": "redis", "URL": url, "DATABASE": "jobs"}}},
)
django.setup()
for alias in settings.DATABASES:
    call_command("migrate", database=alias, verbosity=0, skip_checks=True)

from vtrr_django import get_queue

queue = get_queue()
work = queue.task(name="work", bind=False)(lambda label: print(label))
then = queue.task(name="then", bind=False)(lambda batch: print(batch["completed"]))
queue.pause("paused")
with transaction.atomic(), queue.batch(then=then, partition_key="a"):
    work.using(lock="x").enqueue("A")
work.enqueue("P", partition_key="paused")
call_command("vtrr_reclaim", verbosity=0)
queue.engine.commands.client.flushall()
call_command("vtrr_reclaim", "--prune", verbosity=0)
queue.worker(burst=True).run()
print(queue.erase("paused").waiting)
"""


@once
@pytest.mark.parametrize("router", ["vtrr_django.routers.VTRRRouter", "__main__.OnlyInJobs"])
def test_a_router_that_keeps_the_app_out_of_the_default_database(server, tmp_path, router):
    with launcher.start("-c", PROJECT, str(tmp_path), server.url(), router) as process:
        ended = process.end()
    assert (ended.status, ended.out.split()) == (0, ["A", "1", "1"]), ended.err
    assert "Traceback" not in ended.err
