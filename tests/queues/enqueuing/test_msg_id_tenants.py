"""A msg_id belongs to its tenant, in every store and state."""

import pytest
from django.db import transaction

from tests.contract.jobs import put
from tests.errors import invalid
from vtrr_django.domain.job.msg_ids import identity
from vtrr_django.engines.redis.codec import CHUNK_JOBS

KEY = "invoice.pdf"
STATES = ["waiting", "running", "completed", "failed", "archived"]


def item(tenant, msg_id=KEY):
    return {"task": "tests.task", "partition_key": tenant, "msg_id": msg_id}


def send(queue, tenant, msg_id=KEY):
    return queue.put_all([item(tenant, msg_id)])[0]


def move_to(state, queue):
    """Bring all jobs into a state. On Redis, only "archived" ones are in the history."""
    for job in [] if state == "waiting" else queue.lease(100):
        if state == "failed":
            queue.fail(job, "A reason.")
        elif state != "running":
            queue.ack(job)
    if state == "archived":
        queue.archive()


@pytest.mark.parametrize("state", STATES)
def test_each_tenant_has_its_own(make_queue, caplog, state):
    queue, tenants, ids = make_queue(), ["acme", "", "globex"], []
    for tenant in tenants:
        ids.append(send(queue, tenant))
        move_to(state, queue)
    jobs = list(map(queue.find, ids))
    assert [(job.partition_key, job.msg_id) for job in jobs] == [(one, KEY) for one in tenants]
    assert [send(queue, tenant) for tenant in tenants] == ids
    assert caplog.records == []


@pytest.mark.parametrize("state", STATES)
def test_a_key_of_an_earlier_release_only_counts_for_its_tenant(make_queue, state):
    queue = make_queue()
    [old] = put(queue.engine, "acme", msg_id=KEY)  # Up to 0.6.0, the text was stored as it is.
    move_to(state, queue)
    items = [item("acme"), item("globex"), item(""), item("")]
    ids = queue.put_all(items)
    assert (ids[0], ids[3], len(set(ids))) == (old, ids[2], 3)
    assert [queue.find(job_id).msg_id for job_id in ids] == [KEY] * 4
    assert queue.put_all(items) == ids

    queue.erase("acme")
    assert queue.put_all(items[1:]) == ids[1:]


@pytest.mark.stores("sqlite", "redis")
def test_a_job_without_a_tenant_is_stored_as_in_liteworks(store, make_queue):
    queue = make_queue()
    send(queue, "acme")
    job_id = send(queue, "")
    assert store.live(queue.name)[job_id]["msg_id"] == KEY


@pytest.mark.parametrize("length", [200, 201, 255])
def test_a_long_msg_id_is_compared_and_shown_whole(make_queue, length):
    queue = make_queue()
    texts = ["\N{ROCKET}" * (length - 1) + last for last in "ab"]
    ids = [send(queue, "t" * 255, text) for text in texts]
    assert [job.msg_id for job in queue.jobs("ready").jobs] == texts
    leased = queue.lease(2)
    assert [job.msg_id for job in leased] == texts
    for job in leased:
        queue.fail(job, "A reason.")
    assert [queue.find(job_id).msg_id for job_id in ids] == texts
    assert queue.requeue(ids) == ids
    assert [send(queue, "t" * 255, text) for text in texts] == ids
    assert [queue.find(job_id).msg_id for job_id in ids] == texts


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("tenant", ["", "acme", "globex"])
def test_a_text_that_equals_a_stored_key_is_an_ordinary_msg_id(make_queue, tenant):
    queue, text = make_queue(), identity("acme", KEY)
    first = send(queue, "acme")
    second = send(queue, tenant, text)
    assert (second != first, queue.find(second).msg_id) == (True, text)
    assert (send(queue, "acme"), send(queue, tenant, text)) == (first, second)


@pytest.mark.stores("sqlite")
def test_the_key_of_a_unique_job_is_refused(make_queue):
    queue = make_queue()
    [unique] = queue.put_all([item("acme", None) | {"unique": "until_finished"}])
    with invalid("msg_id"):
        send(queue, "globex", queue.find(unique).msg_id)
    send(queue, "globex", "vtrr-unique.pdf")
    assert queue.depth().ready == 2


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("reliable", [False, True])
def test_jobs_that_wait_for_a_commit(make_queue, reliable):
    queue = make_queue(RELIABLE_ENQUEUE=reliable)
    with transaction.atomic():
        ids = [send(queue, tenant) for tenant in ("acme", "globex", "acme")]
    assert ids[0] == ids[2]
    assert {job.id: job.partition_key for job in queue.lease(9)} == {
        ids[0]: "acme",
        ids[1]: "globex",
    }


@pytest.mark.extended
def test_many_tenants_in_one_call(make_queue):
    queue = make_queue()
    [old] = put(queue.engine, "0", msg_id=KEY)
    items = [item(tenant) for tenant in ["", *map(str, range(CHUNK_JOBS + 1))]]
    ids = queue.put_all(items)
    assert (ids[1], len(set(ids)), queue.depth().ready) == (old, len(items), len(items))
    assert queue.put_each("tests.task", [("1", {"msg_id": KEY})]) == [ids[2]]
