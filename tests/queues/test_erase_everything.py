"""No table and no Redis key holds a tenant's data after ``erase()``.

If you add a model or a Redis key, make ``use_everything()`` fill it, and ``erase()`` empty it. If
it never holds a tenant's data, list it below instead.
"""

import json

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.utils.timezone import now

from tests.admin.helpers import log_in, run
from tests.contract.jobs import ack_all, end, job, put, take_prefetches
from tests.races.roles import Note
from vtrr_django.domain.job.progress import Report
from vtrr_django.domain.job.receipts import with_receipts
from vtrr_django.domain.leasing.steps_turns import Standing
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.keys import KEYS
from vtrr_django.models import BatchAddition, JobKey, UnsentJob
from vtrr_django.queues.enqueuing.insertion import Insertion
from vtrr_django.queues.enqueuing.unsent.saving import SavedCall
from vtrr_django.queues.schedules.run import ScheduleRun
from vtrr_django.steps.records import Saved

pytestmark = pytest.mark.extended

TENANT, NEIGHBOR = "erased-tenant", "its-neighbor"

WITHOUT_TENANT_DATA = {
    "BatchHold",  # Ids and random tokens.
    "ImportedJob",  # Ids and hashes. They keep a repeated import from restoring erased jobs.
    "LeaseRecord",  # Ids and random tokens, for a few minutes after Redis has lost data.
    "Nonce",
    "QueueRecord",
    "QueueState",
    "QueueTotals",
    "RateBucket",
    "SiteRecord",
    "TaskSample",
    "TaskTotals",
    "WorkerSighting",
    "addresses",
    "current_virtual_time",
    "fences",  # Random tokens and generated ids.
    "lease_marks",  # Random tokens.
    "owner",
    "state",
}
IN_A_REBUILD = {key for key in KEYS if key.startswith("old_")}
"""``erase()`` finishes a rebuild, which deletes these."""
REPLACED_BY_REDIS = {"Job", "Partition"}

_READ = {
    "string": ("GET",),
    "hash": ("HGETALL",),
    "zset": ("ZRANGE", 0, -1),
    "stream": ("XRANGE", "-", "+"),
    "set": ("SMEMBERS",),
    "list": ("LRANGE", 0, -1),
}


def dump(store, queue):
    """Return the rows of every model and the items of every Redis key, as text."""
    found = {
        model.__name__: list(model.objects.using(store.history_alias).values_list())
        for model in apps.get_app_config("vtrr_django").get_models()
    }
    if store.name == "redis":
        commands = queue.engine.commands
        found |= {name: [] for name in KEYS}
        for key in commands.client.scan_iter(f"vtrr:{queue.name}:*", count=1000):
            command, *args = _READ[text(commands.call("TYPE", key))]
            value = commands.call(command, key, *args)
            items = value.items() if isinstance(value, dict) else value
            found[text(key).split(":", 2)[2]] = [key, *([value] if command == "GET" else items)]
    return {name: list(map(repr, items)) for name, items in found.items()}


def holding(key, dumped):
    """Return the rows or items that contain a tenant's key, by model or Redis key."""
    found = {name: {item for item in items if key in item} for name, items in dumped.items()}
    return {name: items for name, items in found.items() if items}


def use_everything(store, queue, key, admin):
    """Put the key in every id, argument and error. Return a running job."""
    engine, payload = queue.engine, json.dumps({"args": [key], "kwargs": {}})

    def add(name, **fields):
        ids = {"id": f"{key}-{name}", "msg_id": f"{key}-{name}", "parent_id": key}
        put(engine, key, **ids, given_id=True, payload=payload, **fields)

    def finish_jobs(prefix):
        for name in ("completed", "result", "failed"):
            add(prefix + name)
        for leased in queue.lease(3):
            assert queue.retry(leased, reason=ValueError(key))
        completed, with_result, failed = queue.lease(3)
        assert queue.ack(completed)
        assert end(engine, with_result, result=json.dumps(key))
        assert queue.fail(failed, ValueError(key))

    name = f"schedule{len(queue.schedules)}"
    schedule = queue.schedule(name, Note(), every=60, tenants=lambda: {key: "Not/A_Zone"})
    schedule.run_now()
    ScheduleRun(schedule)()
    queue.set_partition(key, share=2, limit=50, rate="1000/s")
    JobKey.objects.using(queue.config.database).create(
        queue=queue.name, id=f"pruned-{key}", partition_key=key, failed=False, ended_at=now()
    )
    finish_jobs("archived-")
    queue.archive()
    for name in ("partition", "q"):
        run(admin, "copy", f"?queue={queue.name}&{name}={key}")
    queue.purge(key)
    finish_jobs("recent-")
    for _ in range(2):
        queue.publish(Note(), partition_key=key, unique="until_started")
        assert queue.retry(queue.lease()[0], delay=3600)
    put(engine, key, key)
    assert all(
        ack_all(store.engine_named(queue.name), take_prefetches(engine, 2))
    )  # An old worker.
    if store.name == "redis":
        engine.commands.call("HSET", engine.commands.keys["average"], key, "")
        engine.commands.call("HSET", engine.commands.keys["outbox_spared"], f":{key}", "1-0 ")
        engine.commands.call("ZADD", engine.commands.keys["load"], 9, "So that it is kept up")
    add("running")
    queue.lease(1, "dead")
    store.lapse(queue.name, "dead")
    [running] = queue.lease(1)
    queue.source.save_progress(
        [Report(running.id, running.token, running.enqueued_at, key, (1, 2, key))]
    )
    assert queue.source.step_store().save([(running, {key: Saved(json.dumps(key))})])
    assert queue.source.step_store().claim(Standing(key, 1.0, 1.0, head_id=key))
    queue.stop(running.id)
    add_batch(queue, key)
    add("scheduled", delay=3600, priority=5)
    add("ready")
    queue.publish_many([Note(), Note()], partition_key=key, lock=key)
    queue.put_all([{"task": "work", "id": f"{key}-held", "partition_key": key, "lock": key}])
    put(engine, *[key] * 250, payload=payload)
    if queue.config.database == "default":
        leave_unsent(queue, key, payload)
    return running


def add_batch(queue, key):
    then = queue.task(name="then")(lambda self, batch: None)
    with queue.batch(then=then, partition_key=key) as batch:
        member = queue.publish(Note(), id=f"{key}-member")
    BatchAddition.objects.using(queue.config.database).create(
        batch=batch.id, queue=queue.name, job_id=member, calls="[]"
    )


def leave_unsent(queue, key, payload):
    """Save an unsent job as this release does, and one as 0.6.0 does."""
    [unsent, earlier] = with_receipts([job(key, payload=payload), job(key)])
    call = SavedCall(Insertion(queue, [unsent]), [unsent.id], {})
    call.save()
    call.leave()
    names = {"queue": queue.name, "id": earlier.id, "job_id": earlier.id, "partition_key": key}
    UnsentJob.objects.create(**names, task_name="t", payload=payload, details="{}", created_at=0)


def interrupt_bulk_enqueue(queue, key, monkeypatch):
    """Leave a committed enqueue in ``staged``, as if its process had died."""
    bulk = queue.engine._enqueuer.bulk
    with monkeypatch.context() as patch:
        patch.setattr(bulk, "_store_chunk", lambda *args: None)
        bulk.store([[job(key)], [job(key)]], {}, packable=True)


@pytest.mark.stores("sqlite", "postgres", "redis", slow=["mariadb"])
def test_no_model_or_redis_key_holds_the_tenant(store, make_queue, monkeypatch, settings):
    settings.ROOT_URLCONF = "tests.admin.urls"
    queue = make_queue(COST="runtime", SHARES={TENANT: 3})
    admin = log_in(User.objects.create_superuser("root"))
    use_everything(store, queue, NEIGHBOR, admin)
    queue.pause(NEIGHBOR)
    queue.archive()
    running = use_everything(store, queue, TENANT, admin)
    queue.measure("worker")
    queue.source.record_inventory()
    runnable = holding(TENANT, dump(store, queue))
    store.engine_named(queue.name).throttle(TENANT, 3600)  # An old worker leaves entries behind.
    if store.name == "redis":
        interrupt_bulk_enqueue(queue, TENANT, monkeypatch)

    before = dump(store, queue)
    unused = WITHOUT_TENANT_DATA | (
        REPLACED_BY_REDIS | IN_A_REBUILD
        if store.name == "redis"
        else {"StoreSighting", "TenantRecord"}
    )
    if queue.config.database != "default":
        unused |= {"JobRecord", "UnsentJob"}
    assert {*runnable, *holding(TENANT, before)} == set(before) - unused

    assert queue.erase(TENANT).running == (running.id,)
    assert queue.retry(running, reason=ValueError(TENANT))
    assert queue.erase(TENANT).done
    queue.measure("worker")

    after = dump(store, queue)
    assert holding(TENANT, after) == {}
    expected, kept = holding(NEIGHBOR, before), holding(NEIGHBOR, after)
    assert kept.pop("QueueSample") != expected.pop("QueueSample")  # Tenants share its rows.
    if store.name == "redis":
        assert kept.pop("StoreSighting") != expected.pop("StoreSighting")
    assert kept == expected
