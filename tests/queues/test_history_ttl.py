"""``HISTORY_TTL`` deletes finished jobs by age, with everything that may repeat their arguments."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from django.core.management import call_command

from tests.aging import age_history
from tests.contract.jobs import drain, kill, put
from tests.contract.rows_read import rows_read
from tests.contract.stores import SQL_STORES, one_sql_store
from tests.queues.test_erase_everything import dump, holding
from vtrr_django import ConfigurationError, Discard, conf, tenant
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.engines.redis import engine as redis_engine
from vtrr_django.engines.redis import outbox
from vtrr_django.engines.sql.engine import SQLEngine
from vtrr_django.models import (
    Batch,
    BatchAddition,
    FailedAttempt,
    FailedJob,
    JobProgress,
    JobStep,
)
from vtrr_django.queues import history_ttl
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning")

TTL = 3600
OLD, YOUNG = "old@example.com", "young@example.com"

KEEP_EVERYTHING = {
    "COMPLETED_RETENTION": None,
    "RESULT_TTL": None,
    "BATCH_TTL": None,
    "RETRY": {"max_retries": 1, "base_delay": 0},
}
DETAILS = {"FailedAttempt", "JobProgress", "JobStep"}


@pytest.fixture(autouse=True)
def _tenant():
    with tenant("acme"):
        yield


@pytest.fixture
def age(monkeypatch):
    """A function that stops the clock that pruning reads, ``TTL`` seconds after the call."""

    def age():
        later = to_microseconds(datetime.now(UTC) + timedelta(seconds=TTL))
        monkeypatch.setattr(Store, "now", lambda self: later)

    return age


@pytest.fixture
def queue(make_queue):
    return make_queue(HISTORY_TTL=TTL, RERUN_FINISHED_IDS=True, **KEEP_EVERYTHING)


@pytest.fixture
def send(queue):
    """A task that repeats its argument in a step, its progress, an error and its outcome."""

    @queue.task(name="send", store_result=True)
    def send(self, address, fails=False):
        self.step(f"look up {address[0]}", lambda: address)
        if self.request.retries == 0:
            self.progress(1, 2, address)
            raise OSError(address)
        if fails:
            raise Discard(address)
        return address

    return send


def run(queue):
    run_jobs(queue)
    queue.measure()  # This saves the failed attempts.


def rows(queue, model):
    return model.objects.using(queue.config.database).filter(queue=queue.name)


def traces(store, queue, address):
    return holding(address, dump(store, queue))


def test_no_table_or_redis_key_holds_an_old_argument(store, queue, send, monkeypatch, age):
    monkeypatch.setattr(outbox, "ID_RETENTION_SECONDS", -1.0)
    done = queue.task(name="done")(lambda self, batch, address: None)

    def use_everything(address):
        send.using(id=address, msg_id=address, lock=address).enqueue(address)
        send.using(msg_id=f"failed {address}").enqueue(address, fails=True)
        with queue.batch(then=done, kwargs={"address": address}):
            send.enqueue(address)
            send.enqueue(address, fails=True)
        run(queue)
        cancelled = send.enqueue(address)
        assert queue.retry(queue.lease()[0], delay=3600, reason=OSError(address))
        assert queue.cancel([cancelled])
        queue.measure()

    use_everything(OLD)
    age()
    use_everything(YOUNG)
    queue.archive()
    old, young = (traces(store, queue, address) for address in (OLD, YOUNG))
    assert set(old) >= {"CompletedJob", "FailedJob", "JobResult", *DETAILS}
    batches = queue.batches()

    assert queue.prune() == {"completed": 3, "failed": 2}

    assert traces(store, queue, OLD) == {}
    kept = traces(store, queue, YOUNG)
    for name in ("CompletedJob", "FailedJob", "JobResult", *DETAILS):
        assert kept[name] == young[name]
    assert queue.batches() == batches


@one_sql_store
def test_old_details_stay_until_their_job_is_old(store, queue, send, age):
    """The job's age counts from its end, however long ago it was enqueued or reported progress."""
    send.enqueue(YOUNG)
    send.enqueue(YOUNG, fails=True)
    run_jobs(queue, max_jobs=2)
    queue.measure()
    age()
    run(queue)
    queue.archive()
    before = traces(store, queue, YOUNG)
    assert set(before) >= DETAILS
    assert queue.prune() == {"completed": 0, "failed": 0}
    assert traces(store, queue, YOUNG) == before


@one_sql_store
def test_a_requeued_job_keeps_its_details(store, queue, send, age):
    job_id = send.enqueue(OLD, fails=True)
    run(queue)
    age()
    assert queue.requeue([job_id]) == [job_id]
    before = traces(store, queue, OLD)
    queue.prune()
    assert traces(store, queue, OLD) == before

    assert queue.fail(queue.lease()[0], "again")
    queue.prune()
    assert traces(store, queue, OLD)["JobStep"] == before["JobStep"]


@one_sql_store
def test_a_reused_id_does_not_keep_the_earlier_jobs_details(store, queue, send, age):
    send.using(id="sync").enqueue(OLD, fails=True)
    run(queue)
    age()
    send.using(id="sync").enqueue(YOUNG, fails=True)
    run(queue)
    queue.prune()
    assert traces(store, queue, OLD) == {}
    assert set(traces(store, queue, YOUNG)) == {"FailedJob", *DETAILS}


@pytest.mark.stores("redis")
def test_a_job_in_another_store_keeps_its_details(store, queue, send, settings, age):
    job_id = send.enqueue(OLD, fails=True)
    run(queue)
    queue.requeue([job_id])
    queue.source.record_inventory()
    age()
    settings.VTRR = {"QUEUES": {queue.name: {"HISTORY_TTL": TTL}}}
    assert isinstance(queue.engine, SQLEngine)
    queue.prune()
    assert all(rows(queue, model).exists() for model in (FailedAttempt, JobProgress, JobStep))


@pytest.mark.stores("redis")
def test_one_call_empties_a_long_outbox(store, queue, monkeypatch, age):
    monkeypatch.setattr(outbox, "ARCHIVE_CHUNK", 2)
    monkeypatch.setattr(redis_engine, "_ARCHIVE_LIMIT", 2)
    payload = json.dumps({"args": [OLD], "kwargs": {}})
    put(queue.engine, *"abcdefg", payload=payload)
    drain(queue.engine)
    kill(queue.engine, *"abcdefg", payload=payload)
    assert set(traces(store, queue, OLD)) == {"JobRecord", "outbox_completed", "outbox_failed"}
    age()
    assert queue.prune() == {"completed": 7, "failed": 7}
    assert traces(store, queue, OLD) == {}


@one_sql_store
def test_an_unfinished_batch_keeps_its_counts_and_its_callback(make_queue, age):
    queue, calls = make_queue(HISTORY_TTL=TTL, RETRY=None), []
    invert = queue.task(name="invert", store_result=True)(lambda self, number: 1 / number)
    done = queue.task(name="done")(lambda self, batch, address: calls.append((batch, address)))
    with queue.batch(then=done, kwargs={"address": OLD}):
        invert.enqueue(1)
        failed = invert.enqueue(0)
        last = invert.enqueue(2, delay=3600)
    run_jobs(queue)
    age()
    assert queue.prune() == {"completed": 1, "failed": 1}
    [batch] = queue.batches()
    [result] = queue.batch_results(batch.id)
    assert (result.has_result, result.result_expired) == (False, True)
    assert queue.requeue([failed]) == []

    queue.run_now(last)
    run_jobs(queue)
    [(counts, address)] = calls
    assert (counts["completed"], counts["failed"], address) == (2, 1, OLD)


@pytest.mark.stores("sqlite")
def test_a_callbacks_own_queue_decides_how_long_its_arguments_are_kept(store, make_queues, age):
    queue, callbacks = make_queues({}, {"HISTORY_TTL": TTL})
    done = callbacks.task(name="done")(lambda self, batch, address: None)
    with queue.batch(then=done, kwargs={"address": OLD}):
        pass
    run_jobs(callbacks)
    age()
    assert callbacks.prune() == {"completed": 1, "failed": 0}
    assert traces(store, queue, OLD) == {}


@pytest.mark.stores(*SQL_STORES)
def test_a_batch_that_an_older_release_finished_loses_its_callbacks_arguments(store, queue, age):
    done = queue.task(name="done")(lambda self, batch, address: None)
    with queue.batch(then=done, kwargs={"address": OLD}):
        queue.task(name="member")(lambda self: None).enqueue()
    stored = rows(queue, Batch).get().callback_job
    run_jobs(queue)
    rows(queue, Batch).update(callback_job=stored)
    age()
    queue.prune()
    assert traces(store, queue, OLD) == {}


@one_sql_store
@pytest.mark.parametrize("ttl_of", ["batch", "callback"])
def test_a_batch_that_could_reopen_leaves_no_trace(store, make_queues, ttl_of):
    with_ttl = {"HISTORY_TTL": TTL, "RETRY": None}
    expiring, other = make_queues(with_ttl, {"RETRY": None})
    queue = expiring if ttl_of == "batch" else other
    done = expiring.task(name="done")(lambda self, batch, address: None)
    read = queue.task(name="read")(lambda self, address: None)

    @queue.task
    def unpack(self):
        with queue.extend_batch():
            read.enqueue(OLD if ttl_of == "batch" else "")
        raise ValueError

    with queue.batch(then=done, kwargs={"address": OLD}):
        unpack.enqueue()
    run_jobs(queue), run_jobs(expiring)
    expiring.prune()
    assert (OLD in rows(queue, Batch).get().callback_job, rows(queue, BatchAddition).count()) == (
        True,
        1,
    )
    age_history(expiring.name, store.history_alias, 2 * TTL)
    rows(queue, Batch).update(finished_at=1)
    expiring.prune()
    assert traces(store, expiring, OLD) == {}
    assert rows(expiring, BatchAddition).count() == 0


@pytest.mark.stores("sqlite")
def test_vtrr_prune_only_expires_the_queues_with_the_setting(make_queues):
    queues = make_queues({"HISTORY_TTL": TTL}, {})
    for queue in queues:
        kill(queue.engine, "acme")
        age_history(queue.name, seconds=400 * 86_400)
    call_command("vtrr_prune", verbosity=0)
    assert [rows(queue, FailedJob).count() for queue in queues] == [0, 1]


@pytest.mark.extended
@pytest.mark.stores(*SQL_STORES)
def test_a_large_history_is_deleted_in_chunks_without_reading_the_young_jobs(
    store, queue, monkeypatch
):
    monkeypatch.setattr(history_ttl, "_HISTORY_CHUNK", 20)
    now = datetime.now(UTC)
    fields = {"queue": queue.name, "created_at": now, "ready_at": now, "payload": "{}"}
    ages = [*range(2 * TTL, 2 * TTL + 500), *range(2000)]
    rows(queue, FailedJob).bulk_create(
        FailedJob(id=number, failed_at=now - timedelta(seconds=seconds), **fields)
        for number, seconds in enumerate(ages)
    )
    with rows_read(store.alias) as statements:
        assert queue.prune() == {"completed": 0, "failed": 500}
    assert max(statements)[0] < 250, max(statements)


def test_the_setting_is_global_and_a_queue_can_override_it():
    queues = {"a": {}, "b": {"HISTORY_TTL": "120"}, "c": {"HISTORY_TTL": None}}
    parsed = conf.parse({"HISTORY_TTL": timedelta(days=730), "QUEUES": queues})
    assert [one.history_ttl for one in parsed.queues.values()] == [730 * 86_400, 120, None]


@pytest.mark.parametrize("seconds", [0, 119])
def test_a_value_that_would_break_idempotent_enqueues_is_refused(seconds):
    with pytest.raises(ConfigurationError, match=r"HISTORY_TTL.*None or .* seconds from 120 to"):
        conf.parse({"HISTORY_TTL": seconds})
