"""A job's own ``id`` and ``msg_id`` are recognized for a day, whatever retention has deleted."""

import pytest
from django.apps import apps

from tests.aging import age_history
from tests.contract.jobs import drain, put
from tests.contract.stores import every_store
from tests.races.roles import Note
from vtrr_django import DuplicateJobError
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.engines.redis import commands, outbox

pytestmark = every_store

DAY = 86_400
KEYS = {
    "msg_id": {"msg_id": "payment/7"},
    "long-msg_id": {"msg_id": "p" * 255},
    "id": {"id": "payment-7"},
    "uuid7": {"id": new_job_id()},
}
SMALL = {"COMPLETED_RETENTION": 1, "FAILED_RETENTION": 0}


@pytest.fixture(autouse=True)
def _redis_forgets_at_once(monkeypatch):
    monkeypatch.setattr(outbox, "ID_RETENTION_SECONDS", 0.0)


def charge(queue, tenant="acme", amount=5, **options):
    [job_id] = queue.put_all([{"task": "t", "args": [amount], "partition_key": tenant, **options}])
    return job_id


def prune_after(queue, seconds):
    queue.archive()
    age_history(queue.name, queue.config.database, seconds)
    queue.prune()


def forget(queue, uploads=2, seconds=300):
    """Run the waiting jobs and some uploads, and let retention delete the former."""
    drain(queue.engine)
    put(queue.engine, *["acme"] * uploads)
    drain(queue.engine, 600)
    prune_after(queue, seconds)


def keys(queue):
    return apps.get_model("vtrr_django", "JobKey").objects.using(queue.config.database)


def test_a_webhook_is_recognized_after_its_tenants_uploads(make_queue):
    queue = make_queue()
    first = charge(queue, msg_id="payment/7")
    forget(queue, uploads=1100)
    assert queue.find(first) is None
    assert (charge(queue, msg_id="payment/7"), queue.lease()) == (first, [])
    assert charge(queue, "other", msg_id="payment/7") != first


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
def test_a_key_lasts_for_a_day_after_its_job_has_ended(make_queue, key, fails):
    queue = make_queue(**SMALL)
    first = charge(queue, **key)
    if fails:
        queue.fail(queue.lease()[0], "no")
    forget(queue)
    prune_after(queue, DAY - 600)
    assert (queue.find(first), charge(queue, **key), queue.lease()) == (None, first, [])
    prune_after(queue, 600)
    charge(queue, **key)
    assert len(queue.lease()) == 1


@pytest.mark.parametrize("change", [{"amount": 6}, {"tenant": "other"}, {"task": "u"}])
def test_a_different_job_with_the_id_is_still_refused(make_queue, change):
    queue = make_queue(**SMALL)
    charge(queue, id="payment-7")
    forget(queue)
    with pytest.raises(DuplicateJobError):
        charge(queue, id="payment-7", **change)


def test_other_jobs_leave_no_key(make_queue):
    queue = make_queue(**SMALL)
    queue.publish(Note(), partition_key="acme", unique="until_finished")
    forget(queue, uploads=5)
    charge(queue, msg_id="old")
    forget(queue, seconds=DAY + 1)
    assert not keys(queue).exists()


def test_a_shorter_history_ttl_deletes_keys(make_queue):
    queue = make_queue(HISTORY_TTL=3600, **SMALL)
    first = charge(queue, msg_id="m")
    forget(queue)
    assert charge(queue, msg_id="m") == first
    prune_after(queue, 3600)
    assert charge(queue, msg_id="m") != first


def test_finished_ids_can_run_again_but_not_msg_ids(make_queue):
    queue = make_queue(RERUN_FINISHED_IDS=True, **SMALL)
    first = charge(queue, msg_id="m")
    for amount in (5, 6):
        charge(queue, id="again", amount=amount)
        assert "again" in [job.id for job in drain(queue.engine)]
        forget(queue)
    assert charge(queue, msg_id="m") == first


def test_erasing_a_tenant_frees_only_its_keys(make_queue):
    queue = make_queue(**SMALL)
    own, other = charge(queue, msg_id="m"), charge(queue, "other", msg_id="m")
    forget(queue)
    assert queue.erase("acme").done
    assert charge(queue, msg_id="m") != own
    assert charge(queue, "other", msg_id="m") == other


def test_discarding_a_failed_job_frees_its_key(make_queue):
    queue = make_queue()
    first = charge(queue, msg_id="m")
    queue.fail(queue.lease()[0], "no")
    prune_after(queue, 300)
    queue.discard([first])
    assert charge(queue, msg_id="m") != first


@pytest.mark.parametrize("fails", [False, True])
def test_a_batch_counts_a_repeated_job_by_its_outcome(make_queue, fails):
    queue = make_queue(**SMALL)
    charge(queue, msg_id="m")
    if fails:
        queue.fail(queue.lease()[0], "no")
    forget(queue)
    with queue.batch(partition_key="acme") as batch:
        charge(queue, msg_id="m")
    queue.finish_batches()
    status = queue.find_batch(batch.id)
    assert (status.completed, status.failed, queue.lease()) == (int(not fails), int(fails), [])


@pytest.mark.parametrize("spared", [{}, {"PARTITION_RETENTION": 1}])
@pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
def test_a_full_outbox_drops_no_key(make_queue, store, monkeypatch, key, spared):
    if store.name != "redis":
        pytest.skip("Only Redis has an outbox.")
    monkeypatch.setattr(commands, "MIN_OUTBOX_SIZE", 1)
    queue = make_queue(**SMALL, **spared)
    first = charge(queue, **key)
    drain(queue.engine)
    put(queue.engine, *["acme"] * 400)
    drain(queue.engine, 400)
    assert queue.depth().outbox < 400
    assert queue.find(first).status == "completed"
    prune_after(queue, 300)
    assert (charge(queue, **key), queue.lease()) == (first, [])
