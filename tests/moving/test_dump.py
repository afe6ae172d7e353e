"""``dumpdata`` and ``loaddata`` change nothing, also between different databases."""

import re
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.core.management import call_command

from tests.admin.helpers import log_in
from tests.contract.stores import STORES
from tests.moving.shop import Shop
from tests.queues.test_erase_everything import use_everything
from vtrr_django.models import (
    BatchHold,
    ImportedJob,
    LeaseRecord,
    Nonce,
    QueueRecord,
    StoreSighting,
    TenantRecord,
)
from vtrr_django.testing import run_jobs

SETTINGS = {"RATE": "100000/s", "LEASE_SECONDS": 600}


def rows(alias):
    models = apps.get_app_config("vtrr_django").get_models()
    return {one.__name__: list(one.objects.using(alias).order_by("pk").values()) for one in models}


def fill(queue, shop):
    """Leave jobs that are completed, failed, snoozed, yielded, running, delayed, held and ready."""
    with queue.batch(then=shop.summary, partition_key="a"):
        shop.note.enqueue("completed", msg_id="once")
        shop.order.using(lock="x", ordered=True).enqueue("snoozed")
        shop.note.using(lock="x", ordered=True).enqueue("held")
        cancelled = shop.note.enqueue("cancelled")
    queue.cancel(cancelled)
    run_jobs(queue)
    shop.interruption = OSError
    shop.order.enqueue("failed", partition_key="b", id="failed")
    run_jobs(queue)
    shop.note.using(lock="x", partition_key="c").enqueue("running")
    stopped = shop.note.enqueue("stopped", partition_key="c")
    assert len(queue.lease(2)) == 2
    queue.stop(stopped)
    shop.interruption = None

    @queue.task(name="long")
    def long(task):
        task.step("pay", shop.effects.append, "pay yielded")
        task.step("pause", queue.pause, "d")
        shop.effects.append(task.step("end", str, "yielded"))

    long.enqueue(partition_key="d")
    assert run_jobs(queue).released == 1
    queue.set_partition("e", share=3, limit=2)
    for number in range(6):
        shop.note.enqueue(f"ready {number}", partition_key="ef"[number % 2], priority=number // 4)
    shop.note.using(lock="x", partition_key="É 🙂 ", delay=600).enqueue(Decimal("1.10"))
    shop.note.using(unique="until_finished", partition_key="f").enqueue("unique")
    shop.note.using(expires=60, partition_key="f").enqueue("expired")


def finish(store, queue, shop):
    """Run the rest, and return the effects in their order."""
    shop.effects.clear()
    shop.note.enqueue("completed", partition_key="a", msg_id="once")
    shop.note.using(unique="until_finished", partition_key="f").enqueue("unique")
    store.advance(queue.name, 3600)
    queue.reclaim()
    queue.prune()
    run_jobs(queue)
    queue.resume("d")
    queue.requeue("failed")
    shop.note.enqueue("new", partition_key="d")
    run_jobs(queue)
    assert queue.find("failed").result == [1]
    return shop.effects[:]


@pytest.mark.extended
@pytest.mark.stores("postgres", "mariadb")
def test_jobs_of_every_feature_have_the_same_effects_after_a_move_from_sqlite(
    store, make_queues, settings, tmp_path
):
    settings.ROOT_URLCONF = "tests.admin.urls"
    sqlite, now, path = STORES["sqlite"](), datetime.now(UTC), tmp_path / "dump.json"
    queue, other = make_queues(sqlite.settings(**SETTINGS), sqlite.settings(COST="runtime"))
    fill(queue, shop := Shop(queue))
    use_everything(sqlite, other, "tenant", log_in(User.objects.create_superuser("root")))
    other.measure("worker")
    BatchHold.objects.create(batch="batch", token="t", until=now)
    Nonce.objects.create(nonce="nonce", seen_at=now)
    ImportedJob.objects.create(queue=other.name, job_id="1", imported_at=now)
    StoreSighting.objects.create(queue=other.name, store="a", aliases=["a"], seen_at=now)
    counters = {"epoch": 1, "stamp": 2**60, "silence": 2.5}
    QueueRecord.objects.create(queue=other.name, key="k", addresses=["a"], **counters)
    TenantRecord.objects.create(queue=other.name, key="k", partition_key="a", settings={"limit": 1})
    LeaseRecord.objects.create(queue=other.name, token="t", job_id="j", expires=2**60)
    before = rows("default")
    assert [name for name, found in before.items() if not found] == []

    call_command("dumpdata", "vtrr_django", output=str(path), verbosity=0)
    call_command("loaddata", path, database=store.alias, verbosity=0)
    assert rows(store.alias) == before

    expected = finish(sqlite, queue, shop)
    assert sorted(expected) == [
        *("1.10", "held", "new", *(f"ready {number}" for number in range(6)), "running"),
        *("ship failed", "ship snoozed", "summary 3 0 1", "unique", "yielded"),
    ]
    settings.VTRR = {"QUEUES": {queue.name: store.settings(**SETTINGS)}}
    assert finish(store, queue, shop) == expected


@pytest.mark.all_versions
@pytest.mark.stores("sqlite")
def test_a_job_resumes_from_a_dump_that_has_only_milliseconds(make_queue, tmp_path):
    shop, path = Shop(queue := make_queue()), tmp_path / "dump.json"
    shop.order.enqueue("a", partition_key="a")
    run_jobs(queue)
    call_command("dumpdata", "vtrr_django", output=str(path), verbosity=0)
    text, count = re.subn(r'(\.\d{3})\d{3}\+00:00"', r'\1Z"', path.read_text())
    path.write_text(text)
    call_command("loaddata", path, verbosity=0)
    shop.interruption = None
    run_jobs(queue, skip_delays=True)
    assert (count > 0, shop.effects) == (True, ["pay a", "ship a"])
