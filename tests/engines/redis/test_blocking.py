"""Each call to Redis does a bounded amount of work, however large the backlog is.

``VTRR_STRESS=1`` uses larger backlogs. The ``redis-blocking`` benchmark measures the time.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.contract.jobs import ack_all, job, take
from tests.engine_calls import lease_from, prune_engine
from tests.engines.redis.engines import Dies, dies_before, engine_on, intercept
from vtrr_django.domain.job import NewJob, Renewal
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.engines.redis.engine import RedisEngine

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]

LIMIT = 4_500
"""The most commands that one call may run, and the most elements that it may change."""


class Meter:
    """Records the call of an engine that causes the most work on the server.

    Args:
        engine: the engine; nobody else uses its server.
    """

    def __init__(self, engine: RedisEngine) -> None:
        self._client: Any = engine.commands.client
        self.largest = (0, "")
        intercept(engine, lambda name, args, run: self._measure(name, run))
        commands: Any = engine.commands
        call, look = commands.call, commands.read
        commands.call = lambda *args: self._measure(args[0], lambda: call(*args))
        commands.read = lambda *all_: self._measure(all_[0][0], lambda: look(*all_))

    def _counters(self):
        info = self._client.info()
        return info["total_commands_processed"], info["rdb_changes_since_last_save"]

    def _measure(self, name: str, run: Callable[[], Any]) -> Any:
        before = self._counters()
        try:
            return run()
        finally:
            work = max(new - old for old, new in zip(before, self._counters(), strict=True))
            self.largest = max(self.largest, (work, name))


@pytest.fixture
def watch(disposable_redis):
    """A function that prepares an engine, runs an action and checks the work of each call."""

    def look(
        prepare: Callable[[RedisEngine], object], act: Callable[[RedisEngine], object]
    ) -> None:
        engine = engine_on(disposable_redis, "q")
        prepare(engine)
        meter = Meter(engine)
        act(engine)
        work, name = meter.largest
        assert 0 < work < LIMIT, name

    return look


def jobs_of(count: int, partitions: int = 1, **fields: Any) -> list[NewJob]:
    ids = new_job_ids(count)
    payload = '{"args":["' + "x" * 50 + '"],"kwargs":{}}'
    return [
        job(f"tenant{number % partitions}", id=one, payload=payload, **fields)
        for number, one in enumerate(ids)
    ]


def nothing(engine: RedisEngine) -> None:
    """Prepare nothing."""


def filled(*args: Any, **fields: Any) -> Callable[[RedisEngine], object]:
    return lambda engine: engine.enqueue(jobs_of(*args, **fields), {})


@pytest.mark.parametrize("partitions", [1, 7, 20_000])
def test_a_large_enqueue(watch, size, partitions):
    watch(nothing, filled(size(10_000, 100_000), partitions))


def test_a_large_enqueue_with_names(watch, size):
    def act(engine: RedisEngine) -> None:
        for _ in range(2):
            new = [job("a", msg_id=f"m{number}") for number in range(size(3_000, 100_000))]
            engine.enqueue(new, {})

    watch(nothing, act)


def test_a_large_enqueue_that_another_has_to_finish(watch, size):
    def prepare(engine: RedisEngine) -> None:
        dies_before(engine, "bulk_store")
        with pytest.raises(Dies):
            engine.enqueue(jobs_of(size(10_000, 100_000), 100), {})

    watch(prepare, lambda engine: engine.reclaim())


@pytest.mark.parametrize(
    ("partitions", "key", "plain"), [(1, "tenant0", True), (1, None, False), (50_000, None, True)]
)
def test_a_purge(watch, size, partitions, key, plain):
    fields: dict[str, Any] = {} if plain else {"priority": 1}

    def act(engine: RedisEngine) -> None:
        assert engine.purge(key)

    watch(filled(size(10_000, 200_000), size(min(partitions, 3000), partitions), **fields), act)


def test_a_purge_of_scheduled_jobs(watch, size):
    def act(engine: RedisEngine) -> None:
        assert engine.purge("tenant0")
        assert engine.purge()

    watch(filled(size(10_000, 200_000), 3, delay=3600.0), act)


@pytest.mark.parametrize(("partitions", "by"), [(1, "lease"), (5000, "reclaim")])
def test_many_jobs_fall_due(watch, size, partitions, by):
    count = size(5_000, 20_000)

    def act(engine: RedisEngine) -> None:
        found = 0
        for _ in range(count // 1000 + 1):
            if by == "reclaim":
                engine.reclaim()
            found += len(take(engine, 1000))
        assert found == count or by == "lease"

    watch(filled(count, partitions, delay=0.000001), act)


@pytest.mark.parametrize(("partitions", "by"), [(1, "lease"), (5000, "reclaim")])
def test_many_leases_run_out(watch, size, partitions, by):
    count = size(5_000, 20_000)

    def prepare(engine: RedisEngine) -> None:
        engine.enqueue(jobs_of(count, partitions), {})
        left = count
        while left:
            left -= len(lease_from(engine, 1000, worker_id="w", lease_seconds=3600.0))
        client: Any = engine.commands.client
        key = engine.commands.keys["inflight"]
        late = [(name, 1.0) for name in client.zrange(key, 0, -1)]
        for start in range(0, count, 1000):
            client.zadd(key, dict(late[start : start + 1000]))

    def act(engine: RedisEngine) -> None:
        if by == "reclaim":
            assert sum(len(engine.reclaim()) for _ in range(count // 1000)) == count
        else:
            for _ in range(100):
                take(engine, 100)

    watch(prepare, act)


def test_large_batches(watch, size):
    def act(engine: RedisEngine) -> None:
        while held := take(engine, 1000):
            renewals = [Renewal(job_id=one.id, token=one.token) for one in held]
            assert all(engine.renew(renewals, lease_seconds=60.0))
            assert all(ack_all(engine, held))
        assert engine.archive()

    watch(filled(size(3_000, 20_000), 1000), act)


def test_cancelling(watch, size):
    def act(engine: RedisEngine) -> None:
        client: Any = engine.commands.client
        ids = [one.decode() for one in client.hkeys(engine.commands.keys["task"])]
        assert len(engine.cancel(ids)) == len(ids)

    watch(filled(size(5_000, 20_000), 3), act)


def test_a_busy_period_of_many_partitions_ends_and_they_are_looked_at_and_forgotten(watch, size):
    count = size(5_000, 100_000)

    def prepare(engine: RedisEngine) -> None:
        engine.enqueue(jobs_of(count, count), {})
        for _ in range(count // 1000 - 1):
            assert all(ack_all(engine, take(engine, 1000)))

    def act(engine: RedisEngine) -> None:
        assert len(engine.partitions(limit=count)) == 1000
        engine.set_partition("tenant1", share=2.0)
        assert all(ack_all(engine, take(engine, 1000)))
        assert not engine.commands.client.exists(engine.commands.keys["partition_virtual_time"])
        prune_engine(engine)
        assert [one.partition_key for one in engine.partitions()] == ["tenant1"]

    watch(prepare, act)


def test_many_partitions_wait(watch, size):
    count = size(5_000, 100_000)

    def act(engine: RedisEngine) -> None:
        assert len(engine.partitions(limit=count)) == count
        engine.stats()
        assert len(take(engine, 1000)) == 1000

    watch(filled(count, count), act)
