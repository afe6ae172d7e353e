"""The index of scheduled jobs is cleaned up, and tolerates workers that don't maintain it."""

import pytest

from tests.contract.jobs import drain, put

pytestmark = pytest.mark.stores("redis")


def index_keys(engine):
    return [engine.commands.keys[key] for key in ("due", "due_groups")]


@pytest.mark.parametrize("how", ["run", "cancel", "purge"])
def test_the_index_is_deleted_with_its_last_job(store, how):
    engine = store.engine()
    ids = put(engine, "a", "a", "b", delay=100.0) + put(engine, "a", delay=50.0, priority=-7)
    assert engine.commands.client.exists(*index_keys(engine)) == 2
    if how == "run":
        store.advance(engine.name, 200)
        drain(engine)
    elif how == "cancel":
        engine.cancel(ids)
    else:
        engine.purge()
    assert engine.commands.client.exists(*index_keys(engine)) == 0


def test_a_job_from_an_older_producer_runs(store):
    engine = store.engine()
    ids = put(engine, "a", "b", delay=100.0)
    engine.commands.client.delete(*index_keys(engine))
    store.advance(engine.name, 200)
    assert [one.id for one in drain(engine)] == ids


def test_an_entry_that_an_older_worker_left_does_not_start_a_job_early(store):
    engine = store.engine()
    client, scheduled = engine.commands.client, engine.commands.keys["scheduled"]
    [postponed] = put(engine, "a", delay=100.0)
    client.zincrby(scheduled, 3600, postponed)  # It ran the job, and scheduled a retry.
    store.advance(engine.name, 200)
    engine.reclaim()
    assert (drain(engine), client.exists(*index_keys(engine))) == ([], 0)
    store.advance(engine.name, 3600)
    assert [one.id for one in drain(engine)] == [postponed]


def test_reclaim_deletes_the_index_after_an_older_process_has_purged_the_queue(store):
    engine = store.engine()
    put(engine, "a", delay=3600.0)
    engine.commands.client.delete(engine.commands.keys["scheduled"])
    engine.reclaim()
    assert engine.commands.client.exists(*index_keys(engine)) == 0
