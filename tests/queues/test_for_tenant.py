"""``queue.for_tenant()``, and the rejection of None as a tenant."""

import base64
from datetime import timedelta
from types import SimpleNamespace
from uuid import uuid4

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import AnonymousUser
from django.core.management import CommandError, call_command
from django.db import transaction
from django.utils.timezone import now

from tests.contract.jobs import drain, ids_of, kill, put
from tests.errors import invalid
from tests.queues.batches.helpers import Tasks
from vtrr_django import TenantQueue, current_job
from vtrr_django.domain.job.cursor import write_cursor
from vtrr_django.models import CompletedJob, JobResult
from vtrr_django.queues.stats.forecast import Forecast
from vtrr_django.testing import run_jobs

STATUSES = ("waiting", "running", "completed", "failed")
sqlite = pytest.mark.stores("sqlite")
both_engines = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


@pytest.fixture
def work(queue, monkeypatch):
    """The ids of tenant 12's batch, which has a job in each state."""
    tasks = Tasks(queue)
    with queue.batch(then=tasks.then, partition_key=12) as batch:
        ids = [tasks.work.enqueue() for _ in range(4)] + [tasks.work.enqueue(delay=3600)]
    completed, failed, _ = queue.lease(3)
    assert queue.ack(completed)
    assert queue.fail(failed, "broken")
    queue.archive()
    # A real estimate needs minutes of statistics.
    monkeypatch.setattr(Forecast, "estimate", lambda self, key, batch=None: f"estimate for {key}")
    names = ("completed", "failed", "running", "ready", "scheduled")
    return SimpleNamespace(batch=batch.id, all=ids, **dict(zip(names, ids, strict=True)))


def state(queue, work):
    """Return everything that a method could change about the tenant or the whole queue."""
    jobs = [queue.find(job_id) for job_id in work.all]
    [tenant], depth = queue.partitions(12), queue.depth()
    limits = tenant.paused, tenant.throttled_until, depth.paused, depth.throttled_until
    return jobs, queue.find_batch(work.batch), limits


def resume(view, work):
    view._queue.pause(12)
    view.resume()
    [tenant] = view._queue.partitions(12)
    view._queue.resume(12)
    return not tenant.paused


# Each case returns what the method has shown, or whether it has done something.
CASES = {
    "jobs": lambda view, work: [job for status in STATUSES for job in view.jobs(status).jobs],
    "find": lambda view, work: list(filter(None, map(view.find, work.all))),
    "afind": lambda view, work: list(filter(None, map(async_to_sync(view.afind), work.all))),
    "explain": lambda view, work: list(filter(None, map(view.explain, work.all))),
    "aexplain": lambda view, work: list(filter(None, map(async_to_sync(view.aexplain), work.all))),
    "run_now": lambda view, work: list(filter(view.run_now, work.all)),
    "stop": lambda view, work: list(filter(None, map(view.stop, work.all))),
    "cancel": lambda view, work: view.cancel(work.all),
    "requeue": lambda view, work: view.requeue(work.all, restart=True) + view.requeue(),
    "purge": lambda view, work: view.purge(),
    "estimate": lambda view, work: view.estimate(),
    "pause": lambda view, work: view.pause(),
    "resume": resume,
    "throttle": lambda view, work: view.throttle(60),
    "athrottle": lambda view, work: async_to_sync(view.athrottle)(60),
    "batches": lambda view, work: view.batches() + view.batches(before="z", unfinished=True),
    "find_batch": lambda view, work: view.find_batch(work.batch),
    "afind_batch": lambda view, work: async_to_sync(view.afind_batch)(work.batch),
    "batch_stages": lambda view, work: view.batch_stages(work.batch),
    "batch_failures": lambda view, work: view.batch_failures(work.batch),
    "batch_results": lambda view, work: list(view.batch_results(work.batch)),
    "estimate_batch": lambda view, work: view.estimate_batch(work.batch),
    "cancel_batch": lambda view, work: view.cancel_batch(work.batch),
}


def test_every_public_method_has_a_case():
    assert {name for name in dir(TenantQueue) if not name.startswith("_")} == CASES.keys()


@pytest.mark.extended
@pytest.mark.server_side_binding
@pytest.mark.stores("sqlite", "redis", "postgres", slow=["mariadb"])
@pytest.mark.parametrize("method", CASES)
def test_only_the_owner_sees_or_changes_anything(queue, work, method):
    before = state(queue, work)
    assert not CASES[method](queue.for_tenant(1), work)
    assert state(queue, work) == before
    assert CASES[method](queue.for_tenant(12), work) or state(queue, work) != before


@sqlite
@pytest.mark.parametrize("key", [None, "", True, object()])
def test_a_missing_tenant_is_refused(queue, key):
    with invalid("partition_key"):
        queue.for_tenant(key)


@sqlite
@pytest.mark.parametrize("text", ["", " ", "a\0", "x" * 300])
def test_a_malformed_id_is_unknown(queue, text):
    mine, malformed = queue.for_tenant("a"), SimpleNamespace(all=[text], batch=text)
    for method in CASES.keys() - {"resume"}:
        assert not CASES[method](mine, malformed), method
    assert mine.cancel(text) == mine.requeue(text) == mine.batches(before="") == []


@both_engines
def test_only_the_own_ids_of_a_list_are_used(queue):
    mine = queue.for_tenant(key := uuid4())
    failed = kill(queue.engine, str(key), "other")
    waiting = put(queue.engine, str(key), "other")
    with transaction.atomic(using=queue.config.database):
        assert mine.cancel([*waiting, "unknown"]) == waiting[:1]
    assert mine.requeue(failed) == failed[:1]
    assert mine.requeue([]) == mine.cancel([]) == []
    assert [queue.find(ids[1]).status for ids in (failed, waiting)] == ["failed", "waiting"]


@sqlite
def test_a_merged_job_belongs_to_its_tenant(queue):
    task = queue.task(name="sync", unique="until_started")(lambda self: None)
    failed = task.enqueue(partition_key="a")
    assert queue.fail(queue.lease()[0], "broken")
    waiting = task.enqueue(partition_key="a")
    queue.requeue(failed)
    [merged] = {failed, waiting} - set(ids_of(queue.jobs().jobs))
    assert (queue.for_tenant("b").cancel(merged), queue.for_tenant("b").stop(merged)) == ([], None)
    assert queue.for_tenant("a").cancel(merged) == [merged]


@sqlite
def test_a_batch_hides_the_failures_of_other_tenants(queue):
    tasks = Tasks(queue)
    with queue.batch(partition_key="a") as batch:
        ids = [tasks.work.enqueue("fail", partition_key=key) for key in "baa"]
    run_jobs(queue)
    assert ids_of(queue.for_tenant("a").batch_failures(batch.id, limit=1)) == [ids[1]]


def pages(view, status, limit):
    found, after = [], None
    while True:
        page = view.jobs(status, after=after, limit=limit)
        found.append(ids_of(page.jobs))
        if (after := page.next) is None:
            return found


def test_pages_are_full_and_in_order(queue):
    engine, mine = queue.engine, queue.for_tenant("a")
    put(engine, *"ababa")
    completed = [job.id for job in drain(engine) if job.partition_key == "a"][::-1]
    newest, _, oldest = [kill(engine, key)[0] for key in "aba"][::-1]
    ready, later = put(engine, *"aaa"), put(engine, *"aa", delay=3600)
    assert pages(mine, "completed", 2) == [completed[:2], completed[2:]]
    assert pages(mine, "failed", 2) == [[newest, oldest]]
    assert pages(mine, "waiting", 2) == [ready[:2], [ready[2], later[0]], later[1:]]
    assert pages(mine, "waiting", 3) == [ready, later]
    assert pages(mine, "running", 2) == [[]]


@pytest.mark.stores("redis")
def test_other_tenants_scheduled_jobs_leave_no_trace(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.engines.redis.browse._SCAN_LIMIT", 2)
    put(queue.engine, *"bbbbb", delay=60)
    own = put(queue.engine, *"aa", delay=120)
    put(queue.engine, *"bbbbb", delay=180)
    page = queue.for_tenant("a").jobs(limit=1)
    assert ids_of(page.jobs) == own[:1]
    assert own[0].encode() in base64.urlsafe_b64decode(page.next.partition(".")[2] + "==")
    assert pages(queue.for_tenant("a"), "waiting", 3) == [own]


def test_listed_jobs_are_those_that_find_returns(make_queue):
    queue = make_queue(RETRY={"max_retries": 1, "base_delay": 0}, RESULT_TTL=60)

    @queue.task(store_result=True, bind=False)
    def divide(number):
        current_job().progress(1, 2)
        return 6 / number

    ids = [divide.enqueue(number, partition_key="a") for number in (2, 0)]
    queue.worker(poll_interval=0.005).run_burst()
    mine = queue.for_tenant("a")
    [completed], [failed] = mine.jobs("completed").jobs, mine.jobs("failed").jobs
    assert [completed, failed] == [mine.find(job_id) for job_id in ids]
    assert (completed.result, failed.progress.percent, len(failed.earlier_attempts)) == (3, 50, 1)
    earlier = now() - timedelta(hours=1)
    for model in (CompletedJob, JobResult):
        model.objects.using(queue.config.database).update(completed_at=earlier)
    assert [job.has_result for job in mine.jobs("completed").jobs] == [False]


@sqlite
def test_invalid_arguments(queue):
    mine = queue.for_tenant("a")
    with invalid("status"):
        mine.jobs("ready")
    with invalid("limit"):
        mine.jobs("failed", limit=0)
    for status in STATUSES:
        for cursor in ("x", "leased.x", 7, write_cursor(status, 2**62, 1)):
            with invalid("after"):
                mine.jobs(status, after=cursor)
    assert mine.jobs("failed", after="").jobs == []  # As in request.GET.get("after", "").


CHANGES = {
    "purge": lambda queue, work, **tenant: queue.purge(**tenant),
    "purge_task": lambda queue, work, **tenant: queue.purge_task(work.task, **tenant),
    "pause": lambda queue, work, **tenant: queue.pause(**tenant),
    "resume": lambda queue, work, **tenant: queue.resume(**tenant),
    "throttle": lambda queue, work, **tenant: queue.throttle(7200, **tenant),
    "athrottle": lambda queue, work, **tenant: async_to_sync(queue.athrottle)(7200, **tenant),
    "requeue": lambda queue, work, **tenant: queue.requeue(restart=True, **tenant),
    "requeue ids": lambda queue, work, **tenant: queue.requeue(work.all, **tenant),
}


@both_engines
@pytest.mark.parametrize("method", CHANGES)
def test_an_explicit_none_changes_nothing(queue, work, method):
    work.task = queue.find(work.ready).task_name
    queue.throttle(3600)
    before = state(queue, work)
    with invalid("partition_key"):
        CHANGES[method](queue, work, partition_key=AnonymousUser().pk)
    assert state(queue, work) == before
    CHANGES[method](queue, work)
    assert state(queue, work) != before


@sqlite
@pytest.mark.parametrize("keyword", ["tenant", "partition"])
@pytest.mark.parametrize(
    "command",
    [["vtrr_pause"], ["vtrr_resume"], ["vtrr_purge", "--noinput"], ["vtrr_requeue", "--all"]],
    ids=lambda command: command[0],
)
def test_a_command_with_an_explicit_none_changes_nothing(queue, work, command, keyword):
    queue.throttle(3600)
    before = state(queue, work)
    with pytest.raises(CommandError, match="--tenant"):
        call_command(*command, queue=queue.name, **{keyword: None})
    call_command(*command, queue=queue.name, **{keyword: ""})  # As from an unset shell variable.
    assert state(queue, work) == before
    call_command(*command, queue=queue.name)
    assert state(queue, work) != before
