"""Saving statistics in the database."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from django.db import OperationalError, connections, transaction
from django.db.models import F

from tests.aging import bigint
from tests.contract.stores import SQL_STORES, OrmStore
from tests.queues.stats.jobs import LEASE_SECONDS, end, lease, reclaimed
from tests.queues.stats.roles import add, did
from tests.races.stores import many_writers
from tests.races.threads import together
from vtrr_django import Queue
from vtrr_django.db.store import Store as Database
from vtrr_django.domain.job import OutcomeKind, PartitionStats, QueueStats
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import (
    PartitionSample,
    QueueSample,
    QueueTotals,
    WorkerSighting,
)
from vtrr_django.queues.stats import breakdowns, writer
from vtrr_django.queues.stats.counts import (
    COUNTERS,
    MAX_PARTITIONS,
    MAX_WORKERS,
    OTHER_TENANTS,
    Counts,
)
from vtrr_django.queues.stats.pruning import RETENTION, TENANT_RETENTION
from vtrr_django.queues.stats.reader import StatisticsReader
from vtrr_django.queues.stats.recorder import Recorder
from vtrr_django.queues.stats.writer import MINUTE, StatsReport, Writer, floor

SAMPLES: tuple[Any, ...] = (QueueSample, PartitionSample)


class Figures:
    """The figures of one queue, written and read."""

    def __init__(self, store: OrmStore, name: str) -> None:
        self.alias, self.name = store.alias, name
        self.stats_writer = Writer(name, Database(store.alias))
        self.reader = StatisticsReader(name, Database(store.alias))

    def add(self, counted: Counts | None = None, worker_id: str = "", **more: Any) -> int | None:
        holding = more.pop("holding", {})
        report = StatsReport(
            counted=counted or Counts(), holding=holding, worker_id=worker_id, **more
        )
        return self.stats_writer.add(report)

    def rows(self, model: Any) -> Any:
        return model.objects.using(self.alias).filter(queue=self.name)

    def set_back(self, delta: timedelta, *models: Any) -> None:
        """Let rows be so much older."""
        for model in models:
            column = "seen_at" if model is WorkerSighting else "at"
            back = F(column) - bigint(delta // timedelta(microseconds=1))
            times = self.rows(model).values_list(column, flat=True)
            # Uniqueness is checked row by row, so the rows in the way must move first.
            for at in sorted(set(times), reverse=delta < timedelta()):
                self.rows(model).filter(**{column: at}).update(**{column: back})

    @property
    def counts(self) -> dict[str, int]:
        return {name: n for name, n in self.reader.totals().counts.items() if n}


pytestmark = pytest.mark.stores(*SQL_STORES)
one_database = pytest.mark.stores("sqlite")


@pytest.fixture
def figures(store):
    assert isinstance(store, OrmStore)
    return Figures(store, store.new_name())


def everything() -> Counts:
    """Return one of each."""
    recorder = Recorder()
    jobs = {kind: lease("a", waited=1.0) for kind in OutcomeKind}
    recorder.leased(list(jobs.values()), "w", LEASE_SECONDS)
    recorder.finished([end(job, kind, 2.0) for kind, job in jobs.items()], [True] * len(jobs))
    recorder.finished([end(lease())], [False])
    recorder.reclaimed([reclaimed(lease("b"), dead=True)])
    recorder.record_reclaim()
    return recorder.take()


# -- adding ------------------------------------------------------------------------


def test_everything_adds_up(figures):
    for _ in range(3):
        figures.add(everything())
    totals = figures.reader.totals()
    expected = dict.fromkeys(COUNTERS, 3) | {"leases": 15, "failed": 6}
    assert totals.counts == expected
    assert (totals.waits.count, totals.waits.total) == (15, pytest.approx(15.0))
    assert (totals.runs.count, totals.runs.total) == (12, pytest.approx(24.0))
    assert totals.leased_at is not None
    assert totals.leased_at == totals.reclaimed_at
    assert totals.now - totals.leased_at < timedelta(minutes=10)
    assert totals.beat_at is None
    minutes = figures.reader.minutes()
    for name in ("leases", "completed", "failed", "reclaimed"):
        assert sum(getattr(minute, name) for minute in minutes) == expected[name]
    tenants = figures.reader.tenants()
    assert (tenants["a"].leases, tenants["a"].completed, tenants["a"].failed) == (15, 3, 3)
    assert tenants["a"].worker_seconds == pytest.approx(24.0)
    assert tenants["a"].waits == totals.waits
    assert (tenants["b"].leases, tenants["b"].failed, tenants["b"].waits.count) == (0, 3, 0)
    assert figures.reader.tenants(["b", "c"]).keys() == {"b"}
    assert figures.reader.worker_seconds(["b", "a", "a"]) == ({"a": 24.0, "b": 0.0}, 24.0)


def test_queues_and_tenants_are_told_apart_byte_by_byte(store, figures):
    keys = ["a", "A", "a ", "", "ä", "日本", "🦊", "x" * 255]
    other = Figures(store, figures.name.upper())
    figures.add(did(*keys))
    figures.add(did(*keys))
    other.add(did("a"), "W")
    assert {key: one.leases for key, one in figures.reader.tenants().items()} == (
        dict.fromkeys(keys, 2)
    )
    assert other.counts == {"leases": 1, "completed": 1}
    assert [worker.worker_id for worker in figures.reader.workers()] == ["w"]


@one_database
@pytest.mark.parametrize(("ahead", "samples"), [(MINUTE, False), (timedelta(days=1), True)])
def test_a_sample_from_the_future_counts_unless_the_clock_was_set_back(figures, ahead, samples):
    """Two writers may read the clock in one order and get the lock in the other."""
    figures.add(did("a"))
    microseconds = ahead // timedelta(microseconds=1)
    figures.rows(QueueTotals).update(sampled_at=F("sampled_at") + bigint(microseconds))
    assert (figures.add(did("a")) is not None) == samples


def test_concurrent_writers_lose_nothing_and_sample_each_minute_once(figures):
    rounds, keys = 5, [f"t{number}" for number in range(10)]

    def write() -> list[int | None]:
        report = StatsReport(counted=did(*keys), holding={}, worker_id="w", beat=True)
        return [add(figures.stats_writer, report) for _ in range(rounds)]

    results = together(write, write, write, write)
    sampled = [minute for minutes in results for minute in minutes if minute is not None]
    assert len(set(sampled)) == len(sampled) >= 1
    total = 4 * rounds * len(keys)
    assert figures.counts == {"leases": total, "completed": total}
    tenants = figures.reader.tenants().values()
    assert {(tenant.leases, tenant.waits.count) for tenant in tenants} == {(4 * rounds, 4 * rounds)}
    assert figures.reader.totals().waits.count == total
    assert sum(worker.jobs for worker in figures.reader.workers()) == total


@pytest.mark.extended
@many_writers
def test_writers_of_many_queues_do_not_meet(figures, store):
    others = [Figures(store, f"{figures.name}-{n}") for n in range(4)]

    def writer(one: Figures) -> Callable[[], None]:
        def write() -> None:
            for number in range(10):
                one.add(did(*(f"t{number}-{n}" for n in range(20))), f"w{number}")

        return write

    together(*(writer(one) for one in others))
    for one in others:
        assert one.counts == {"leases": 200, "completed": 200}
        assert len(one.reader.workers()) == 11


@pytest.mark.extended
@pytest.mark.stores("postgres", slow=["mariadb"])
def test_a_stalled_writer_does_not_block_others(
    figures, store, settings, make_process_group, monkeypatch
):
    settings.VTRR = {"QUEUES": {figures.name: store.settings()}}
    figures.add(did("a"), "w")
    take_the_gauges(figures)
    group = make_process_group(Queue(figures.name))
    process = group.start("tests.queues.stats.roles:hold_writer_lock")
    group.heard("locked")
    group.stop(process)
    monkeypatch.setattr(writer, "_LOCK_TIMEOUT", 0.05)
    with pytest.raises(StoreUnavailable):
        figures.add(did("a"))
    for worker_id in ("v", "v", "x"):  # beside that writer's, new and known
        assert figures.add(Counts(), worker_id) is None
    group.resume(process)
    group.flag("go on")
    group.join(process)
    monkeypatch.undo()
    figures.add(did("a"))
    assert figures.counts == {"leases": 3, "completed": 3}


@one_database
def test_a_write_that_fails_loses_nothing(figures, store, settings):
    """Not even half of it: the queue counts on, and all of it arrives the next time."""
    settings.VTRR = {"QUEUES": {figures.name: store.settings()}}
    queue = Queue(figures.name)
    queue.recorder.leased([lease("a"), lease("b")], "w", LEASE_SECONDS)

    def fail_last_write(execute, sql, *args):
        if WorkerSighting._meta.db_table in sql and not sql.lstrip().startswith("SELECT"):
            raise OperationalError("gone away")
        return execute(sql, *args)

    with (
        connections[figures.alias].execute_wrapper(fail_last_write),
        pytest.raises(StoreUnavailable),
    ):
        queue.measure("w")
    assert figures.counts == {}
    assert figures.reader.tenants() == {}
    queue.recorder.leased([lease("a")], "w", LEASE_SECONDS)
    queue.measure("w")
    assert figures.counts == {"leases": 3}
    assert figures.reader.tenants()["a"].leases == 2
    queue.measure("w")
    assert figures.counts == {"leases": 3}


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_in_a_callers_transaction_it_is_undone_with_it(figures):
    with pytest.raises(ZeroDivisionError), transaction.atomic(using=figures.alias):
        figures.add(did("a"), "w")
        assert figures.counts == {"leases": 1, "completed": 1}
        1 / 0  # noqa: B018 - for its error
    assert figures.counts == {}


# -- bounds ------------------------------------------------------------------------


@pytest.mark.extended
@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_many_tenants_are_bounded_and_those_with_most_leases_are_told_apart(figures, monkeypatch):
    # The limit applies to each sample, so no new sample may start during the test.
    century = timedelta(days=36_500)
    monkeypatch.setattr(writer, "TENANT_STEP", century)
    monkeypatch.setattr(breakdowns, "SLOT", century)
    figures.add(did("early"))
    counted = Counts()
    for number in range(3000):
        tenant = counted.tenants[f"t{number}"] = did("x").tenants["x"]
        tenant.leases = 2 if number >= 2500 else 1
    figures.add(counted)
    figures.add(did("early", "t0", "t2999", "new"))
    found = figures.reader.tenants(past=century)
    assert found["early"].leases == 2
    assert found["t2999"].leases == 3
    assert {f"t{number}" for number in range(2500, 3000)} <= found.keys()
    assert sum(tenant.leases for tenant in found.values()) == 3500 + 5
    assert sum(tenant.waits.count for tenant in found.values()) == 3000 + 5
    assert len(found) == MAX_PARTITIONS + 1
    assert "new" not in found
    assert found[OTHER_TENANTS].leases > 1900


def test_only_the_queues_old_rows_are_pruned(figures, store):
    other = Figures(store, f"{figures.name}-b")
    for one in (figures, other):
        one.add(did("a"), "w")
        one.set_back(RETENTION + timedelta(minutes=5), QueueSample, WorkerSighting)
        one.set_back(TENANT_RETENTION + timedelta(minutes=10), PartitionSample)
    figures.add(did("b", worker_id="v"))
    note(figures, 0)  # that minute is trimmed too
    assert [one.leases for one in figures.rows(QueueSample)] == [1]
    assert set(figures.rows(PartitionSample).values_list("partition_key", flat=True)) == {"b"}
    assert [worker.worker_id for worker in figures.reader.workers()] == ["v"]
    for model in (*SAMPLES, WorkerSighting):
        assert other.rows(model).count() == 1
    assert figures.counts == {"leases": 2, "completed": 2}


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_workers_are_bounded(figures):
    for batch in range(3):
        counted = did("a")
        counted.workers = {f"w{batch}-{n}": 1 for n in range(MAX_WORKERS)}
        figures.add(counted)
    note(figures, 0)
    seen = figures.reader.workers()
    assert len(seen) == MAX_WORKERS
    assert {worker.worker_id.partition("-")[0] for worker in seen} == {"w2"}
    assert figures.rows(WorkerSighting).count() <= 2 * MAX_WORKERS


# -- workers -----------------------------------------------------------------------


def test_workers_are_seen(figures):
    figures.add(Counts(), "idle")
    figures.add(did("a", "a", worker_id="busy"), "busy", holding={"busy": 1, "idle": 9})
    [first] = [one for one in figures.reader.workers() if one.worker_id == "busy"]
    figures.add(did("a", worker_id="busy"), "idle", holding={"busy": 3})
    figures.add(Counts(), "busy", holding={"busy": 2})
    busy, idle = sorted(figures.reader.workers(), key=lambda one: one.worker_id)
    assert (busy.jobs, busy.holding) == (3, 2)
    assert (idle.jobs, idle.holding, idle.leased_at) == (0, 0, None)
    assert first.started_at == busy.started_at == first.leased_at
    assert busy.leased_at is not None
    assert first.started_at <= busy.leased_at <= busy.seen_at
    assert figures.reader.workers()[0] == busy


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_an_idle_worker_writes_its_own_row_and_no_other(figures):
    looked = Counts(reclaim_ran=True)
    figures.add(looked, "w")
    written: list[str] = []

    def note_writes(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        if not sql.lstrip().startswith("SELECT"):
            written.append(sql)
        return execute(sql, params, many, context)

    take_the_gauges(figures)
    with connections[figures.alias].execute_wrapper(note_writes):
        assert figures.add(looked, "w") is None
    assert [WorkerSighting._meta.db_table in sql for sql in written] == [True]


@one_database
def test_an_idle_worker_records_its_reclaims(figures):
    figures.add(Counts(reclaim_ran=True), "w")
    first = figures.reader.totals().reclaimed_at
    long_ago = timedelta(seconds=40) // timedelta(microseconds=1)
    figures.rows(QueueTotals).update(reclaimed_at=F("reclaimed_at") - bigint(long_ago))
    figures.add(Counts(), "w")
    figures.add(Counts(reclaim_ran=True), "w")
    again = figures.reader.totals().reclaimed_at
    assert first is not None
    assert again is not None
    assert again >= first


@one_database
def test_beat_is_noted_each_time(figures):
    figures.add(Counts(), beat=True)
    first = figures.reader.totals().beat_at
    figures.add(Counts(), beat=True)
    again = figures.reader.totals().beat_at
    assert first is not None
    assert again is not None
    assert again > first
    assert figures.reader.workers() == []


# -- how the queue stands ----------------------------------------------------------


def note(figures: Figures, minute: int, ready: int = 7) -> None:
    now = datetime(2026, 11, 30, 12, 0, tzinfo=UTC)
    stats = QueueStats(
        paused=False,
        ready=ready,
        scheduled=2,
        leased=3,
        failed=0,
        completed=0,
        partitions_waiting=2,
        oldest_ready_at=now - timedelta(seconds=90),
        now=now,
    )
    longest = [
        PartitionStats(partition_key=key, ready=count) for key, count in (("ä🦊", ready), ("b", 0))
    ]
    figures.stats_writer.save_sample(minute, stats, longest)


def test_gauges_join_the_counts_of_their_minute(figures):
    minute = figures.add(did("a"), "w")
    assert minute is not None
    note(figures, minute, ready=6)
    note(figures, minute)
    [found] = [one for one in figures.reader.minutes() if one.ready is not None]
    assert found.at == floor(found.at, MINUTE)
    assert (found.leases, found.completed) == (1, 1)
    assert (found.ready, found.scheduled, found.leased, found.oldest_wait) == (7, 2, 3, 90.0)
    assert found.waiting == {"ä🦊": 7}


def test_gauges_come_first_in_a_minute_in_which_nothing_happened(figures):
    minute = figures.add(Counts(), "w")
    assert minute is not None
    note(figures, minute)
    assert [one.leases for one in figures.reader.minutes() if one.ready == 7] == [0]
    figures.add(did("a"), "w")
    assert sum(one.leases for one in figures.reader.minutes()) == 1


@one_database
def test_minutes_are_whole_whatever_the_time_asked_for(figures):
    figures.add(did("a"), "w")
    for past in (timedelta(0), timedelta(seconds=90), timedelta(hours=24)):
        minutes = figures.reader.minutes(past)
        assert len(minutes) == -(-past // MINUTE) + 1
        assert all(one.at == floor(one.at, MINUTE) for one in minutes)
    assert sum(one.leases for one in figures.reader.minutes(timedelta(seconds=90))) == 1


def test_timestamps_are_aware_without_use_tz(figures, settings):
    settings.USE_TZ = False
    settings.TIME_ZONE = "Asia/Kolkata"  # half an hour beside the hours
    minute = figures.add(did("a"), "w", beat=True)
    assert minute is not None
    note(figures, minute)
    totals = figures.reader.totals()
    assert totals.now.tzinfo is UTC
    assert totals.beat_at is not None
    assert totals.now - totals.beat_at < timedelta(minutes=10)
    assert [one.leases for one in figures.reader.minutes() if one.ready == 7] == [1]
    assert figures.reader.tenants(past=timedelta(minutes=1)).keys() == {"a"}
    [worker] = figures.reader.workers()
    assert worker.seen_at == totals.beat_at


def take_the_gauges(figures: Figures) -> None:
    """Make sure that the gauges of this minute, and of the one that may begin now, are taken."""
    step = MINUTE // timedelta(microseconds=1)
    now = Database(figures.alias).now()
    figures.rows(QueueTotals).update(sampled_at=now - now % step + step)


def test_tenants_are_read_over_several_samples_and_no_older_ones(figures):
    for _ in range(3):
        figures.set_back(timedelta(minutes=30), PartitionSample)
        figures.add(did("a", "a", "b"))
    hour, all_of_it = figures.reader.tenants(past=timedelta(minutes=40)), timedelta(hours=2)
    assert {key: one.leases for key, one in hour.items()} == {"a": 4, "b": 2}
    assert hour["a"].waits.count == 4
    assert hour["a"].worker_seconds == figures.reader.worker_seconds(["a"], all_of_it)[0]["a"] / 1.5
    assert figures.reader.tenants(["b"], all_of_it)["b"].completed == 3
