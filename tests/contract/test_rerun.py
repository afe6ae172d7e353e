"""With RERUN_FINISHED_IDS, enqueuing the id of a finished job runs it again."""

import pytest
from django.db import transaction

from tests.contract.jobs import drain, end, job, take
from vtrr_django import DuplicateJobError
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.queues.enqueuing import enqueue as pipeline

pytestmark = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])

KINDS = {"completed": OutcomeKind.ACK, "failed": OutcomeKind.FAIL}


@pytest.fixture
def engine(store):
    return store.engine(rerun_finished_ids=True)


def named(job_id="x", number=1, **fields):
    payload = f'{{"args": [{number}], "kwargs": {{}}}}'
    return job(f"tenant{number}", id=job_id, given_id=True, payload=payload, **fields)


def run(engine, new, result="completed"):
    assert engine.enqueue([new], {}) == [new.id]
    [leased] = take(engine)
    assert end(engine, leased, KINDS[result])
    return leased


def history(store, engine, job_id="x"):
    engine.archive()
    tables = store.history(engine.name).items()
    return [(name, r["partition_key"]) for name, rows in tables for r in rows if r["id"] == job_id]


@pytest.mark.extended
@pytest.mark.parametrize("archived", [True, False])
def test_the_second_run_replaces_the_first(store, engine, archived):
    for first in KINDS:
        for second in KINDS:
            job_id = f"{first}-{second}"
            run(engine, named(job_id), first)
            if archived:
                engine.archive()
            assert run(engine, named(job_id, 2), second).args == [2]
            assert history(store, engine, job_id) == [(second, "tenant2")]


@pytest.mark.stores("redis")
def test_a_completion_that_is_archived_late_keeps_a_later_failure(store, engine, monkeypatch):
    monkeypatch.setattr("vtrr_django.engines.redis.outbox.ARCHIVE_CHUNK", 1)
    run(engine, named("other"))
    run(engine, named())
    run(engine, named(number=2), "failed")
    assert history(store, engine) == [("failed", "tenant2")]


def test_live_ids_still_prevent_duplicates(store, engine):
    run(engine, named(), "failed")
    engine.enqueue([named()], {})
    for ready in (1, 0):
        assert engine.enqueue([named()], {}) == ["x"]
        with pytest.raises(DuplicateJobError):
            engine.enqueue([named("y"), named(number=2)], {})
        assert len(take(engine, 5)) == ready
    assert history(store, engine) == [("failed", "tenant1")]


def test_msg_ids_still_prevent_duplicates(engine):
    run(engine, named(msg_id="m"))
    assert engine.enqueue([named(msg_id="m"), job("tenant1", msg_id="m")], {}) == ["x", "x"]
    assert take(engine) == []
    assert engine.enqueue([job("tenant1", msg_id="m"), named(number=2)], {}) == ["x", "x"]
    assert [leased.args for leased in drain(engine)] == [[2]]


def test_bulk(store, engine):
    ids = [f"j{number}" for number in range(130)]  # Redis needs two batches.
    for _ in range(2):
        assert engine.enqueue([named(one) for one in [*ids, "j0"]], {}) == [*ids, "j0"]
        assert [leased.id for leased in drain(engine, 200)] == ids
    assert len(store.history(engine.name)["completed"]) == 130


def test_in_a_transaction(make_queue):
    queue = make_queue(RERUN_FINISHED_IDS=True)
    run(queue.engine, named())
    for rollback, expected in ((True, []), (False, [[2]])):
        with transaction.atomic():
            assert queue.put_all([{"task": "t", "id": "x", "args": [2]}]) == ["x"]
            transaction.set_rollback(rollback)
        assert [leased.args for leased in drain(queue.engine)] == expected


def test_ids_that_are_idempotency_keys_do_not_rerun(make_queue):
    queue = make_queue(RERUN_FINISHED_IDS=True)
    run(queue.engine, named())
    assert pipeline.store(queue, [named(), named("y")], None, exempt=pipeline.Exempt.RERUN) == [
        "x",
        "y",
    ]
    assert [leased.id for leased in drain(queue.engine)] == ["y"]
