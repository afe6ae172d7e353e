"""``PARTITION_RETENTION`` keeps one tenant's flood from erasing another's history."""

import random
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from tests.aging import age_history
from tests.contract.jobs import drain, ids_of, kill, put
from tests.contract.rows_read import rows_read
from tests.contract.stores import every_store
from tests.engine_calls import prune_engine
from vtrr_django import ConfigurationError, conf
from vtrr_django.client.liteworks import local_queue
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.shared import history, retention
from vtrr_django.models import CompletedJob

DAY = 86_400


def completed(queue):
    return CompletedJob.objects.using(queue.config.database).filter(queue=queue.name)


def add_history(queue, jobs):
    """Insert a completed job for each pair of a tenant and an age in seconds."""
    now = datetime.now(UTC)
    fields = {"queue": queue.name, "created_at": now, "ready_at": now, "payload": "{}"}
    rows = (
        CompletedJob(id=n, partition_key=key, completed_at=now - timedelta(seconds=age), **fields)
        for n, (key, age) in enumerate(jobs)
    )
    completed(queue).bulk_create(rows, batch_size=2000)


def prune_after(queue, seconds):
    queue.archive()
    age_history(queue.name, queue.config.database, seconds)
    return queue.prune()


def test_a_small_tenants_job_outlives_a_flood_by_a_week(make_queue):
    queue = make_queue()
    small, ids = queue.for_tenant("small"), put(queue.engine, "small", msg_id="invoice")
    drain(queue.engine)
    put(queue.engine, *["flood"] * 1200)
    drain(queue.engine, 600)
    assert prune_after(queue, 6.9 * DAY) == {"completed": 200, "failed": 0}
    assert small.find(ids[0]).status == "completed"
    assert ids_of(small.jobs("completed").jobs) == ids
    assert (put(queue.engine, "small", msg_id="invoice"), queue.lease()) == (ids, [])
    assert prune_after(queue, 0.2 * DAY) == {"completed": 1, "failed": 0}
    assert (small.find(ids[0]), completed(queue).count()) == (None, 1000)


@pytest.mark.parametrize(("given", "spared"), [({}, 0), ({"PARTITION_RETENTION": 2}, 2)])
def test_an_explicit_retention_is_exact_without_the_new_setting(make_queue, given, spared):
    queue = make_queue(COMPLETED_RETENTION=3, FAILED_RETENTION=3, **given)
    for key in ("small", "flood"):
        kill(queue.engine, *[key] * 5)
        put(queue.engine, *[key] * 5)
        drain(queue.engine, 5)
    assert prune_after(queue, 121) == {"completed": 7 - spared, "failed": 7 - spared}
    for status in ("completed", "failed"):
        assert len(queue.for_tenant("small").jobs(status).jobs) == spared


def test_values_that_equal_the_defaults_count_as_explicit():
    def spared(**given):
        config = conf.parse({"QUEUES": {"q": given}}).queues["q"]
        return config.spared_completed, config.spared_failed

    assert spared(FAILED_RETENTION=1000) == (100, 0)
    assert spared(COMPLETED_RETENTION=1000) == spared(PARTITION_RETENTION=0) == (0, 0)
    assert spared(COMPLETED_RETENTION=1, FAILED_RETENTION=1, PARTITION_RETENTION=100) == (100, 100)
    assert QueueConfig(completed_retention=1000).spared_completed == 0
    assert local_queue("liteworks", 30, 1000).config.spared_completed == 0
    with pytest.raises(ConfigurationError, match="COMPLETED_RETENTION is 0"):
        spared(COMPLETED_RETENTION=0, PARTITION_RETENTION=5)


@every_store
@pytest.mark.server_side_binding
@pytest.mark.parametrize("keep", [5, 90])
def test_repeated_calls_keep_exactly_what_the_settings_specify(make_queue, monkeypatch, keep):
    monkeypatch.setattr(retention, "_PAGE_ROWS", 7)
    monkeypatch.setattr(retention, "ROTATION_ROWS", 20)
    queue, rng = make_queue(COMPLETED_RETENTION=keep, PARTITION_RETENTION=3), random.Random(keep)
    keys = ["", "a", "A", "a ", "é", "%s", *map(str, range(30)), *["flood"] * 20]
    ages = [8 * DAY] * 50 + [DAY] * 200 + [300] * 70 + [0] * 30
    add_history(queue, jobs := [(rng.choice(keys), age) for age in ages])
    seen, expected = Counter(), set()
    for number, (key, age) in reversed(list(enumerate(jobs))):
        seen[key] += 1
        if not age or seen.total() <= keep or (seen[key] <= 3 and age < 7 * DAY):
            expected.add(str(number))
    removed = sum(prune_engine(queue.engine, 4)["completed"] for _ in range(7))
    assert set(completed(queue).values_list("id", flat=True)) == expected
    assert removed == len(jobs) - len(expected)


@pytest.mark.extended
@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_a_call_reads_a_bounded_part_of_50_000_tenants(make_queue, monkeypatch):
    monkeypatch.setattr(retention, "ROTATION_ROWS", 2000)
    queue, keys = make_queue(), [*map(str, range(50_000)), *["25000-flood"] * 1500]
    add_history(queue, [(key, DAY - number) for number, key in enumerate(keys)])
    for removed in (500, 0):
        with rows_read(queue.config.database) as statements:
            assert queue.prune()["completed"] == removed
        assert sum(rows for rows, _ in statements) < 30_000, sorted(statements)[-3:]


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize(("given", "last"), [({}, 2), ({"COMPLETED_RETENTION": None}, 3)])
def test_a_large_history_is_not_counted_for_every_poll(make_queue, monkeypatch, given, last):
    monkeypatch.setattr(history, "_MAX_RECOUNTED", 1)
    queue = make_queue(**given)
    for expected in (1, 2, last):
        put(queue.engine, "a")
        drain(queue.engine)
        assert queue.stats()["completed"] == expected
    monkeypatch.setattr(history, "_COUNT_SECONDS", 0)
    assert queue.stats()["completed"] == 3
