from __future__ import annotations

import logging
import re
import threading
import time
from collections import Counter
from functools import partial
from types import SimpleNamespace

import pytest

from tests.clock import Clock
from tests.worker.fakes import (
    WAIT_TIMEOUT,
    Hanging,
    MemorySource,
    Running,
    burst,
    logged,
    running,
    tune,
    wait_until,
)
from vtrr_django.domain.job import LeasedJob, OutcomeKind
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.worker import NoHooks, TaskContext, Worker, WorkerError
from vtrr_django.worker.fetcher import ExecutorState, Fetcher

# -- batches ---------------------------------------------------------------------------


def test_batches_of_short_jobs_grow_up_to_prefetch(monkeypatch):
    tune(monkeypatch, prefetch_seconds=60.0)
    source = MemorySource(prefetch=10)
    source.task(lambda context: None)
    source.put_many(40)
    burst(source)
    assert [call.n for call in source.calls[:6]] == [1, 2, 4, 8, 10, 10]
    assert {kind for call in source.calls for kind in call.kinds} == {OutcomeKind.ACK}


def test_a_slow_batch_is_given_up_between_two_jobs(monkeypatch):
    clock = SimpleNamespace(ahead=0.0)
    clock.monotonic = lambda: time.monotonic() + clock.ahead
    tune(monkeypatch, batch_clock=clock, prefetch_seconds=60.0)
    source = MemorySource(prefetch=8)

    def job(context: TaskContext, seconds: float) -> None:
        clock.ahead += seconds

    source.task(job)
    for number in range(15):
        source.put(1000.0 if number == 4 else 0.0)  # batches of 1, 2, 4: the second of the third
    summary = burst(source, max_jobs=15)
    assert (summary.succeeded, summary.released) == (15, 2), "Released jobs don't use up max_jobs."
    assert [(call.kinds, call.n) for call in source.calls[2:5]] == [
        ([OutcomeKind.ACK] * 2, 4),
        ([OutcomeKind.ACK] * 2 + [OutcomeKind.RELEASE] * 2, 1),
        ([OutcomeKind.ACK], 2),
    ]
    acked = [outcome.job_id for outcome in source.outcomes if outcome.kind is OutcomeKind.ACK]
    assert len(acked) == len(set(acked)) == 15
    assert acked == sorted(acked, key=source.places.__getitem__)


def test_an_idle_thread_runs_the_released_jobs(blocked):
    source = MemorySource(prefetch=8)
    source.task(lambda context, long: blocked(context) if long else None)
    for number in range(40):
        source.put(number == 20)
    with running([source], concurrency=2, poll_interval=60.0, backoff_interval=60.0):
        wait_until(blocked.began.is_set)
        acked = OutcomeKind.ACK
        wait_until(lambda: sum(o.kind is acked for o in source.outcomes) == 39)
        blocked.go.set()


def test_a_slot_is_not_refilled_while_the_rest_of_its_batch_is_being_released(monkeypatch, blocked):
    tune(monkeypatch, prefetch_seconds=0.2)
    overtaken, leased_at_refill = threading.Event(), []

    class Distant(MemorySource):
        def exchange(self, request):
            if not request.count and blocked.began.is_set() and not blocked.go.is_set():
                blocked.go.set()
                overtaken.wait(0.2)
            elif request.count and blocked.go.is_set():
                leased_at_refill.append(len(self.leased) - len(request.outcomes))
                overtaken.set()
            return super().exchange(request)

    source = Distant(prefetch=8, cost="runtime")
    source.task(lambda context: blocked(context) if len(source.leased) > 1 else None)
    source.put_many(40)
    assert burst(source).succeeded == 40
    assert set(leased_at_refill) == {0}, "The store would count a slot that is free."


# -- polling ---------------------------------------------------------------------------


def test_only_one_slot_polls_while_idle():
    fetcher = make_fetcher(poll_interval=50.0)
    executors = [ExecutorState() for _ in range(3)]
    turn = fetcher.next_turn(executors[0])
    assert turn.is_poll
    waiting = [
        threading.Thread(target=fetcher.next_turn, args=(executor,)) for executor in executors[1:]
    ]
    for thread in waiting:
        thread.start()
    wait_until(lambda: len(fetcher._changed._waiters) == 2)  # type: ignore[attr-defined]
    fetcher.succeeded(turn, 0)
    assert all(thread.is_alive() for thread in waiting)
    assert fetcher._busy == 1
    fetcher.stop()
    for thread in waiting:
        thread.join()


def make_fetcher(poll_interval: float = 1.0, backoff_interval: float = 100.0) -> Fetcher:
    fetcher = Fetcher(
        poll_interval=poll_interval,
        backoff_interval=backoff_interval,
        max_empty=4,
        burst=False,
        max_jobs=None,
    )
    fetcher.add(LeaseTracker(MemorySource(), "w", NoHooks()))
    return fetcher


def test_polls_back_off_after_max_empty_rounds(monkeypatch):
    fetcher = make_fetcher(poll_interval=1.0, backoff_interval=100.0)
    state = fetcher.queues[0]
    now = 1000.0
    clock = SimpleNamespace(monotonic=lambda: now)
    tune(monkeypatch, poll_clock=clock)
    pauses = []
    executor = ExecutorState()
    for _ in range(6):
        now = max(now, state.poll_at)
        fetcher.succeeded(fetcher.next_turn(executor), 0)
        pauses.append(state.poll_at - now)
    assert pauses == [1.0, 1.0, 1.0, 100.0, 100.0, 100.0]
    now = state.poll_at
    fetcher.succeeded(fetcher.next_turn(executor), 1)
    assert state.active
    fetcher.succeeded(fetcher.next_turn(executor), 0)
    assert state.poll_at - now == 1.0, "work in between starts the count again"


def test_an_empty_answer_that_came_late_does_not_stop_the_others():
    fetcher = make_fetcher()
    first, late = ExecutorState(), ExecutorState()
    fetcher.succeeded(fetcher.next_turn(first), 1)
    slow = fetcher.next_turn(late)
    again = fetcher.next_turn(first)
    fetcher.succeeded(again, 1)
    fetcher.succeeded(slow, 0)
    assert fetcher.queues[0].active


def test_a_slot_that_only_hands_in_makes_no_pause_longer():
    fetcher = make_fetcher()
    state = fetcher.queues[0]
    fetcher.failed(fetcher.next_turn(ExecutorState()), StoreUnavailable("down"))
    for _ in range(3):
        fetcher.failed(
            fetcher.next_turn(ExecutorState(queue=state, has_outcomes=True)),
            StoreUnavailable("down"),
        )
    assert state.outage.failures == 1


def test_few_jobs_wake_no_second_slot_for_nothing(monkeypatch):
    fetcher = make_fetcher(poll_interval=10.0)
    state = fetcher.queues[0]
    tune(monkeypatch, poll_clock=(clock := Clock()))
    worker, helper = ExecutorState(prefetch_sizes={state.tracker: 4}), ExecutorState()

    def look(executor: ExecutorState, found: int) -> None:
        fetcher.succeeded(fetcher.next_turn(executor), found)
        executor.has_outcomes = found > 0

    look(worker, 1)
    assert state.active
    look(helper, 0)
    for _ in range(3):
        clock.now += 1.0
        look(worker, 1)
        assert not state.active
        assert state.poll_at == 1010.0, "the helper looks again then, however much was found"
    look(worker, 4)
    assert state.active, "all that was asked for: there may be more"
    look(helper, 0)
    look(worker, 1)
    clock.now += 10.0
    look(helper, 1)
    assert state.active


def test_a_job_behind_a_long_one_waits_for_a_poll_and_not_for_its_end(blocked):
    source = MemorySource(prefetch=10)
    source.task(lambda context, long: blocked(context) if long else None)
    with running([source], concurrency=3, poll_interval=0.05, backoff_interval=0.05) as run:
        for _ in range(5):
            for number in range(6):
                source.put(number == 3)
                run.worker.wake()
            wait_until(blocked.began.is_set)
            last = source.put(False)
            wait_until(partial(source.kinds_of, last))
            blocked.go.set()
            wait_until(lambda: not source.leased and not source.ready)
            blocked.began.clear()
            blocked.go.clear()


def test_all_slots_take_part(source):
    barrier = threading.Barrier(4)
    source.task(lambda context: barrier.wait(WAIT_TIMEOUT))
    with running([source], concurrency=4, poll_interval=1000.0) as run:
        wait_until(lambda: idle_slots(run) == 4)
        source.put_many(4)
        run.worker.wake()
        wait_until(lambda: len(source.outcomes) == 4)


def idle_slots(run: Running) -> int:
    return len(run.internals.fetcher._changed._waiters)


# -- several sources -------------------------------------------------------------------


@pytest.mark.parametrize(("seconds", "expected"), [(1.0, "abc" * 3), (1 / 32, "aabbccabc")])
def test_sources_take_turns_and_outcomes_are_saved_first(monkeypatch, seconds, expected):
    tune(monkeypatch, poll_clock=(clock := Clock()))
    order: list[str] = []
    sources = [MemorySource(name, prefetch=1) for name in ("a", "b", "c")]

    def job(context: TaskContext) -> None:
        order.extend(source.name for source in sources if source.leased)
        clock.now += seconds

    for source in sources:
        source.task(job)
        source.put_many(3)

    burst(*sources)

    assert "".join(order) == expected


def test_an_empty_source_does_not_delay_a_busy_one():
    busy, empty = MemorySource("busy"), MemorySource("empty")
    busy.task(lambda context: None)
    busy.put_many(500)
    with running([empty, busy], poll_interval=1000.0):
        wait_until(lambda: busy.completed == 500)
    assert len(empty.calls) <= 2


def test_idle_slots_watch_every_source():
    sources = [MemorySource(name) for name in ("a", "b", "c")]
    for source in sources:
        source.task(lambda context: None)
    with running(sources, concurrency=3):
        wait_until(lambda: all(len(source.calls) > 3 for source in sources))
        for source in sources * 2:
            job_id = source.put()
            wait_until(partial(source.kinds_of, job_id))


def test_a_source_that_hangs_leaves_the_others_alone():
    ill, well = Hanging("exchange", name="ill"), MemorySource("well")
    well.task(lambda context: None)
    with running([ill, well], concurrency=2) as run:
        wait_until(lambda: idle_slots(run) == 2)
        ill.hang.set()
        wait_until(ill.hung.is_set)
        for _ in range(20):
            job_id = well.put()
            wait_until(partial(well.kinds_of, job_id))
        ill.go.set()


def test_slots_are_spread_over_the_sources():
    """Long jobs of one queue do not end up on every executor while another has work."""
    slow, quick = MemorySource("slow"), MemorySource("quick")
    go = threading.Event()
    slow.task(lambda context: go.wait(60))
    quick.task(lambda context: None)
    slow.put_many(10)
    quick.put_many(500)
    with running([slow, quick], concurrency=4):
        wait_until(lambda: quick.completed == 500)
        go.set()
        wait_until(lambda: slow.completed == 10)


# -- outages ---------------------------------------------------------------------------


@pytest.fixture
def short_pauses(monkeypatch):
    tune(
        monkeypatch,
        first_pause=0.005,
        longest_pause=0.02,
        problem_pause=0.005,
        shutdown_pause=0.005,
    )


@pytest.mark.extended
@pytest.mark.usefixtures("short_pauses")
@pytest.mark.parametrize(
    "error", [StoreUnavailable("down"), OSError("odd"), SystemExit()], ids=repr
)
def test_each_job_runs_once_through_outages(source, error, caplog, monkeypatch):
    tune(monkeypatch, prefetch_seconds=1000.0)  # A slow batch would be released.
    ran: Counter[str] = Counter()

    def job(context: TaskContext, breaks: bool) -> None:
        ran.update([context.job.id])
        if breaks:
            source.down = error

    source.task(job)
    with caplog.at_level(logging.INFO), running([source], concurrency=3):
        for turn in (1, 2, 3):
            source.failed_calls = 0
            for number in range(100):
                source.put(number == 50)
            wait_until(lambda: source.failed_calls > 8)
            source.down = None
            wait_until(lambda turn=turn: len(source.outcomes) >= 100 * turn)
        wait_until(
            lambda: (
                len(logged(caplog, "INFO", queue="memory"))
                >= len(logged(caplog, "ERROR", queue="memory"))
            )
        )
    assert len(ran) == 300
    assert set(ran.values()) == {1}
    assert Counter(outcome.job_id for outcome in source.outcomes).total() == 300
    assert source.refused == []
    went = logged(caplog, "ERROR", queue="memory")
    # One per outage, but an executor can report its failure after another one has succeeded.
    assert 1 <= len(went) <= 3 * (1 + 3)


@pytest.mark.usefixtures("short_pauses")
def test_an_outage_of_one_source_leaves_the_others_alone():
    well, ill = MemorySource("well"), MemorySource("ill")
    well.task(lambda context: None)
    ill.down = StoreUnavailable("down")
    with running([ill, well], concurrency=2):
        wait_until(lambda: ill.failed_calls >= 2)
        well.put_many(50)
        wait_until(lambda: well.completed == 50)


@pytest.mark.usefixtures("short_pauses")
def test_one_bad_outcome_holds_up_nothing_and_is_given_up(source, caplog):
    bad = source.put()
    source.poison.add(bad)
    with running([source]) as run:
        source.put_many(50)
        wait_until(lambda: source.completed == 50)
        wait_until(lambda: logged(caplog, "ERROR", job_id=bad))
        run.worker.stop()
        summary = run.end()
    assert source.kinds_of(bad) == []
    assert (summary.succeeded, summary.lost) == (50, 1)


@pytest.mark.usefixtures("short_pauses")
@pytest.mark.parametrize(("error", "size"), [(ValueError, 1), (StoreUnavailable, 500_000)])
def test_a_result_that_can_never_be_saved_fails_its_job(source, error, size):
    source.task(lambda context, size=0: "x" * size).options = TaskOptions(store_result=True)
    bad, finish = source.put(size), source._finish

    def reject(outcome):
        if outcome.job_id == bad and outcome.result:
            raise error("A proxy closed the connection.")
        return finish(outcome)

    source._finish = reject
    with running([source]) as run:
        wait_until(lambda: source.started)
        source.put()
        wait_until(lambda: source.completed and source.kinds_of(bad))
        run.worker.stop()
        summary = run.end()
    assert (summary.succeeded, summary.failed, summary.lost) == (1, 1, 0)
    [failure] = [outcome for outcome in source.outcomes if outcome.job_id == bad]
    assert "A proxy closed" in failure.reason


@pytest.mark.extended
@pytest.mark.usefixtures("short_pauses")
@pytest.mark.parametrize(("error", "size"), [(OSError, 1), (StoreUnavailable, 500_000)])
def test_a_result_survives_a_long_outage(source, error, size):
    def job(context):
        source.down = error("down")
        return "x" * size

    source.task(job).options = TaskOptions(store_result=True)
    job_id = source.put()
    with running([source]):
        wait_until(lambda: source.failed_calls > 30)
        source.down = None
        wait_until(lambda: source.outcomes)
    assert source.kinds_of(job_id) == [OutcomeKind.ACK]


# -- ends ------------------------------------------------------------------------------


@pytest.mark.parametrize("concurrency", [1, 4])
def test_a_burst_runs_what_its_jobs_enqueue(concurrency):
    here, there = MemorySource("here"), MemorySource("there")

    def job(context: TaskContext, depth: int) -> None:
        other = there if context.job.queue == "here" else here
        if depth:
            other.put(depth - 1)
            other.put(depth - 1)

    here.task(job)
    there.task(job)
    here.put(6)
    summary = burst(here, there, concurrency=concurrency, poll_interval=1000.0)
    assert summary.succeeded == 2**7 - 1


def test_a_burst_may_be_repeated(source):
    worker = Worker([source])
    for _ in range(3):
        source.put()
        assert worker.run_burst().succeeded == 1


@pytest.mark.parametrize("concurrency", [1, 5])
def test_max_jobs_is_never_exceeded(source, concurrency):
    source.put_many(100)
    with running([source], concurrency=concurrency, max_jobs=37) as run:
        summary = run.end()
    assert summary.succeeded == 37
    assert len(source.ready) == 63
    assert source.leased == {}


def test_max_jobs_waits_for_jobs(source):
    with running([source], max_jobs=3, concurrency=2) as run:
        for _ in range(3):
            wait_until(lambda: source.calls)
            source.put()
        assert run.end().succeeded == 3


def test_a_slot_that_fails_in_itself_stops_the_worker_loudly(source, caplog, monkeypatch):
    source.put()

    def broken(*args: object) -> None:
        raise RuntimeError("a bug in the worker")

    monkeypatch.setattr("vtrr_django.worker.executor.Executor._resize", broken)
    with pytest.raises(WorkerError):
        burst(source)
    assert "a bug in the worker" in caplog.text


def test_reclaim_archive_and_prune_are_called(monkeypatch):
    tune(monkeypatch, archive_interval=0.01, first_prune=0.0, prune_interval=0.01)
    source = MemorySource(reclaim_interval=0.01)
    with running([source]):
        wait_until(lambda: min(source.reclaims, source.archives, source.prunes) > 3)
        source.down = StoreUnavailable("down")
        reclaims = source.reclaims
        wait_until(lambda: source.reclaims > reclaims + 2)


def test_what_a_reclaim_brings_back_is_run_at_once():
    class Reclaiming(MemorySource):
        lost: LeasedJob | None = None

        def reclaim(self) -> int:
            self.reclaims += 1
            if self.lost is None:
                return 0
            self.ready.append(self.lost)
            self.lost = None
            return 1

    source = Reclaiming(reclaim_interval=0.01)
    source.task(lambda context: None)
    job_id = source.put()
    lost = source.ready.pop()
    with running([source], poll_interval=1000.0, backoff_interval=1000.0):
        wait_until(lambda: source.calls)
        source.lost = lost
        wait_until(lambda: source.kinds_of(job_id))


def progress(caplog):
    """Return the integers in each INFO line: jobs done, jobs running and any postponed jobs."""
    lines = [one.getMessage().replace(one.worker_id, "") for one in logged(caplog, "INFO")]
    return [
        tuple(int(n) for n in re.findall(r"\d+(?:\.\d+)?", line) if n.isdigit()) for line in lines
    ]


def test_progress_is_logged_while_busy(source, blocked, caplog, monkeypatch):
    tune(monkeypatch, progress_interval=0.01)
    source.task(blocked)
    source.put()
    with caplog.at_level(logging.INFO), running([source]):
        wait_until(lambda: (0, 1) in progress(caplog))
        blocked.go.set()
        wait_until(lambda: (1, 0) in progress(caplog))
        said = len(caplog.records)
        calls = len(source.calls)
        wait_until(lambda: len(source.calls) > calls + 10)
        assert len(caplog.records) == said, "nothing is said while idle"


def test_a_postponed_job_is_not_logged_as_done(source, caplog, monkeypatch):
    tune(monkeypatch, progress_interval=0.01)
    source.put(task="of.another.version")
    with caplog.at_level(logging.INFO), running([source]):
        wait_until(lambda: (0, 0, 1) in progress(caplog))
    assert (1, 0, 1) not in progress(caplog)
