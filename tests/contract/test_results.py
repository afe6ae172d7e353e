"""Finding a job in any state, results, and the log of earlier attempts."""

from datetime import timedelta

import pytest
from django.db import transaction
from django.db.models import F

from tests.contract.jobs import LEASE_SECONDS, ack_all, drain, end, job, put, take
from tests.contract.stores import every_store, one_sql_store
from tests.engine_calls import failed_ids, prune_engine
from vtrr_django.domain import attempts
from vtrr_django.domain.job import LEASE_TIMEOUT, OutcomeKind
from vtrr_django.models import CompletedJob, JobResult

pytestmark = one_sql_store

RESULT = '{"text":"K\u00f6ln \U0001f600 \\"\\\\ %s","n":123456789012345678901234567890}'


def results(store, engine):
    engine.archive()
    return JobResult.objects.using(store.history_alias).filter(queue=engine.name)


def retry(engine, worker_id, traceback="line 1\n\tline 2", **fields):
    fields = {"error_class": "app.Oops", "traceback": traceback, "log_attempt": True} | fields
    assert end(engine, take(engine, worker_id=worker_id)[0], OutcomeKind.RETRY, **fields)


def log_of(found):
    return [(one.worker_id, one.error_class, one.traceback) for one in found.earlier_attempts]


@every_store
@pytest.mark.parametrize("use_tz", [True, False])
def test_a_job_is_found_in_every_state(store, settings, use_tz):
    settings.USE_TZ, settings.TIME_ZONE = use_tz, "Asia/Kolkata"
    engine = store.engine()
    [later] = put(engine, "b", delay=60)
    [job_id] = put(engine, "a", weight=3, priority=-7, msg_id="m")
    assert engine.find("unknown") is None
    assert engine.find(later).status == "waiting"
    waiting = engine.find(job_id)
    assert (waiting.status, waiting.worker_id, waiting.started_at) == ("waiting", None, None)

    [leased] = take(engine, worker_id="me")
    running = engine.find(job_id)
    assert (running.status, running.worker_id, running.has_result) == ("running", "me", False)
    assert running.started_at == leased.lease_expires_at - timedelta(seconds=LEASE_SECONDS)

    assert end(engine, leased, result=RESULT)
    done = engine.find(job_id)
    assert (done.status, done.worker_id, done.result_json) == ("completed", "me", RESULT)
    assert done.result["n"] == 123456789012345678901234567890
    assert running.started_at == done.started_at <= done.finished_at
    for found in (waiting, running, done):
        values = (found.partition_key, found.weight, found.priority, found.msg_id, found.payload)
        assert values == ("a", 3, -7, "m", job().payload)
    engine.archive()
    assert engine.find(job_id) == done
    assert engine.job(job_id) is None


@every_store
def test_a_finished_job_is_found_at_once_even_inside_a_transaction(store):
    engine = store.engine()
    plain, failed, empty = put(engine, "a", "a", "a")
    first, second, third = take(engine, 3)
    end(engine, first)
    reason = "it broke \N{ROCKET} </pre><script>"
    end(engine, second, OutcomeKind.FAIL, reason=reason, error_class="app.Oops", traceback="here")
    end(engine, third, result="null")
    with transaction.atomic():
        before = [engine.find(job_id) for job_id in (plain, failed, empty)]
    assert [(one.status, one.has_result, one.result) for one in before] == [
        ("completed", False, None),
        ("failed", False, None),
        ("completed", True, None),
    ]
    assert (before[1].reason, before[1].error_class, before[1].traceback) == (
        *(reason, "app.Oops", "here"),
    )
    stats = engine.stats()
    assert (stats.completed, stats.failed, stats.recent_failures[0]["reason"]) == (2, 1, reason)
    assert [engine.find(job_id) for job_id in (plain, failed, empty)] == before


def test_a_result_is_kept_without_any_history(store):
    engine = store.engine(completed_retention=0)
    [job_id] = put(engine, "a")
    end(engine, take(engine)[0], result="7")
    assert engine.find(job_id).result == 7
    prune_engine(engine)
    assert engine.find(job_id).result == 7
    assert store.history(engine.name)["completed"] == []


def test_a_result_expires_although_its_job_is_in_the_history(store):
    engine = store.engine(result_ttl=60)
    old, new = put(engine, "a", "a")
    for leased in take(engine, 2):
        end(engine, leased, result="7")
    rows = results(store, engine)
    for table in (rows, CompletedJob.objects.using(store.history_alias)):
        table.filter(id=old).update(completed_at=F("completed_at") - timedelta(seconds=61))
    assert (engine.find(old).status, engine.find(old).has_result) == ("completed", False)
    prune_engine(store.engine_named(engine.name, result_ttl=None))
    assert rows.count() == 2
    prune_engine(engine)
    assert [row.id for row in rows] == [new]


@every_store
@pytest.mark.parametrize("config", [{"completed_retention": 0}, {"rerun_finished_ids": True}])
def test_a_reused_id_has_its_latest_outcome(store, config):
    engine = store.engine(**config)
    for kind, result in ((OutcomeKind.ACK, 1), (OutcomeKind.ACK, 2), (OutcomeKind.FAIL, None)):
        put(engine, "a", id="j", given_id=True)
        assert engine.find("j").status == "waiting"
        end(engine, take(engine)[0], kind, result=result and str(result))
        assert engine.find("j").result == result
        engine.archive()
        assert engine.find("j").result == result


@pytest.mark.parametrize("kind", [OutcomeKind.ACK, OutcomeKind.FAIL])
def test_retries_and_expired_leases_are_logged(store, kind):
    engine = store.engine()
    [job_id] = put(engine, "a")
    retry(engine, "first worker")
    end(engine, take(engine, worker_id="snoozes")[0], OutcomeKind.SNOOZE)
    end(engine, take(engine, worker_id="releases")[0], OutcomeKind.RELEASE)
    retry(engine, "not logged", log_attempt=False)
    take(engine, worker_id="dies")
    store.advance(engine.name, LEASE_SECONDS)
    [leased] = take(engine)
    expected = [("first worker", "app.Oops", "line 1\n\tline 2"), ("dies", "", "")]
    assert log_of(leased) == log_of(engine.find(job_id)) == expected
    end(engine, leased, kind, result="1" if kind is OutcomeKind.ACK else None)
    assert log_of(engine.find(job_id)) == expected
    engine.archive()
    assert log_of(engine.find(job_id)) == expected
    if engine.requeue(failed_ids(engine)):
        assert log_of(take(engine)[0]) == []


def test_a_snooze_can_be_logged_without_counting_as_a_retry(store):
    engine = store.engine()
    put(engine, "a")
    [leased] = take(engine, worker_id="snoozes")
    end(engine, leased, OutcomeKind.SNOOZE, error_class="app.Later", log_attempt=True)
    [leased] = take(engine)
    assert (log_of(leased), leased.delivery_count) == ([("snoozes", "app.Later", "")], 0)


def test_the_log_of_a_job_that_reaches_max_timeouts_has_only_earlier_attempts(store):
    engine = store.engine(max_timeouts=2)
    [job_id] = put(engine, "a")
    for worker_id in ("one", "two"):
        take(engine, worker_id=worker_id)
        store.advance(engine.name, LEASE_SECONDS)
        engine.reclaim()
    found = engine.find(job_id)
    assert (found.error_class, found.worker_id) == (LEASE_TIMEOUT, "two")
    assert log_of(found) == [("one", "", "")]


def test_the_log_is_bounded_and_goes_with_its_job(store):
    engine = store.engine()
    put(engine, "a", id="j", given_id=True)
    for _ in range(3):
        retry(engine, "w", "x" * (attempts.MAX_LOG_LENGTH // 2))
    assert len(engine.find("j").earlier_attempts) == 2
    assert engine.cancel(["j"]) == ["j"]
    assert engine.find("j") is None
    put(engine, "a", id="j", given_id=True)
    assert log_of(take(engine)[0]) == []


def test_a_new_tenant_with_one_job_gets_the_next_turn(store):
    engine = store.engine()
    put(engine, "big", "big", "big")
    ack_all(engine, take(engine))
    [small] = put(engine, "small")
    assert engine.job(small).lease_expires_at is None
    assert (engine.depth().ready, engine.depth().leased) == (3, 0)
    assert [one.partition_key for one in drain(engine)] == ["small", "big", "big"]


def test_a_flood_of_new_jobs_hides_neither_a_tenant_nor_an_expired_lease(store, monkeypatch):
    for module in ("arrivals", "exchange"):
        monkeypatch.setattr(f"vtrr_django.engines.sql.{module}.MAX_ARRIVALS", 2)
    engine = store.engine()
    put(engine, "crashed")
    take(engine)
    for key in ("big", "big", "big", "small", "big", "big", "big"):
        put(engine, key)
    store.advance(engine.name, LEASE_SECONDS)
    assert {one.partition_key for one in take(engine, 3)} == {"big", "small", "crashed"}
