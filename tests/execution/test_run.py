from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from tests.docs.pages import example
from tests.worker.fakes import MemorySource, burst, logged
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind
from vtrr_django.exceptions import Discard, Retry, Snooze
from vtrr_django.worker import NoHooks, TaskContext, WorkerSummary

LOGGER = "vtrr_django.worker"


def raising(error: BaseException | Callable[[], BaseException]) -> Callable[..., None]:
    def job(context: TaskContext) -> None:
        raise error() if callable(error) else error

    return job


def run_one(
    function: Callable[..., object], retry_delay: Any = None, **fields: Any
) -> tuple[Outcome, WorkerSummary]:
    source = MemorySource()
    source.task(function, retry_delay=retry_delay)
    source.put(**fields)
    summary = burst(source)
    assert len(source.outcomes) == 1
    assert source.started == [source.outcomes[0].job_id]
    return source.outcomes[0], summary


def test_the_reason_of_a_discarded_job_is_made_storable():
    outcome, summary = run_one(raising(Discard("no such\0file")))
    assert (outcome.reason, summary.failed) == ("no such�file", 1)


def test_a_job_that_fails_within_one_tick_of_the_clock_has_started(monkeypatch):
    now = time.monotonic()
    monkeypatch.setattr("vtrr_django.execution.run.time", SimpleNamespace(monotonic=lambda: now))
    assert not run_one(raising(Discard("No.")))[0].before_start


def test_retry_tells_the_exception_behind_it():
    outcome, summary = run_one(raising(Retry(3, KeyError("x"))))
    assert (outcome.kind, outcome.delay) == (OutcomeKind.RETRY, 3)
    assert outcome.error_class == "builtins.KeyError"
    assert outcome.reason == "KeyError: 'x'"
    assert summary.retried == 1


def test_retry_without_an_exception():
    outcome, _ = run_one(raising(Retry(3)))
    assert outcome.reason
    assert outcome.error_class == outcome.traceback == ""


def test_cancelled_error_is_an_ordinary_failure():
    outcome, _ = run_one(raising(asyncio.CancelledError()), retry_delay=1.0)
    assert outcome.kind is OutcomeKind.RETRY


@pytest.mark.parametrize(
    ("signal", "delay"),
    [(Snooze, float("nan")), (Retry, float("inf")), (Snooze, -1), (Retry, "soon"), (Snooze, None)],
)
def test_a_delay_that_is_none_is_a_dead_letter_not_a_broken_store(signal, delay):
    outcome, _ = run_one(raising(signal(delay)))
    assert outcome.kind is OutcomeKind.FAIL
    assert f"{signal.__name__}.delay" in outcome.reason


@pytest.mark.parametrize("policy", [float("nan"), "soon", -3.0, lambda exc, job: sys.exit()])
def test_a_policy_that_raises_or_returns_an_invalid_delay_loses_no_job(policy):
    outcome, _ = run_one(raising(OSError("disk")), retry_delay=policy)
    assert (outcome.kind, outcome.reason) == (OutcomeKind.FAIL, "OSError: disk")


@pytest.mark.parametrize(
    "death",
    [
        SystemExit(1),
        KeyboardInterrupt(),
        GeneratorExit(),
        BaseExceptionGroup("both", [ValueError("x"), SystemExit(2)]),
    ],
    ids=lambda death: type(death).__name__,
)
def test_death_hands_nothing_in_and_the_thread_goes_on(source, death):
    source.task(raising(death), name="dying")
    dead = source.put(task="dying", token="dead")
    alive = source.put()
    summary = burst(source)
    assert source.kinds_of(dead) == []
    assert list(source.leased) == ["dead"]
    assert source.kinds_of(alive) == [OutcomeKind.ACK]
    assert (summary.jobs, summary.died, summary.succeeded) == (2, 1, 1)


def test_an_unknown_task_is_put_back_and_said_once(source, caplog):
    unknown = [source.put(task="from.the.future") for _ in range(3)]
    known = source.put()
    with caplog.at_level(logging.ERROR, LOGGER):
        summary = burst(source)
    assert {outcome.job_id: outcome.delay for outcome in source.put_back} == dict.fromkeys(
        unknown, 5.0
    )
    assert source.kinds_of(known) == [OutcomeKind.ACK]
    assert summary.snoozed == 3
    assert source.started == [known]
    said = [record for record in caplog.records if "from.the.future" in record.getMessage()]
    assert len(said) == 1


def test_a_task_that_cannot_be_loaded_is_put_back(caplog):
    class Broken(MemorySource):
        def resolve_job(self, job):
            raise ImportError("no module named shop")

    source = Broken()
    source.put()
    source.put()
    burst(source)
    assert [outcome.kind for outcome in source.outcomes] == [OutcomeKind.SNOOZE] * 2
    assert len(logged(caplog, "ERROR")) == 1


def test_a_failing_listener_or_hook_harms_no_job(caplog):
    class Deaf(MemorySource):
        def job_started(self, job: LeasedJob, worker_id: str) -> None:
            raise RuntimeError("listener")

    class Hooks(NoHooks):
        def before_job(self) -> None:
            raise RuntimeError("before_job")

        def after_job(self) -> None:
            raise SystemExit("after_job")

        def thread_exit(self) -> None:
            raise RuntimeError("thread_exit")

    source = Deaf()
    source.task(lambda context: None)
    source.put()
    assert burst(source, hooks=Hooks()).succeeded == 1
    errors = {str(record.exc_info[1]) for record in logged(caplog, "ERROR")}
    assert errors == {"listener", "before_job", "after_job", "thread_exit"}


def test_hooks_surround_every_job_in_its_thread(source):
    by_thread = defaultdict(list)

    def record(event):
        by_thread[threading.current_thread()].append(event)

    hooks = NoHooks()
    for name in ("before_store", "before_job", "after_job", "thread_exit"):
        setattr(hooks, name, partial(record, name))
    source.task(lambda context: record("job") or 1 / 0)
    source.put()
    burst(source, hooks=hooks)
    [events] = [events for events in by_thread.values() if "job" in events]
    assert events[:4] == ["before_store", "before_job", "job", "after_job"]
    assert events[-1] == "thread_exit"


def test_records_carry_the_job_and_never_its_arguments(caplog):
    source = MemorySource("uploads")
    source.task(lambda context, secret: 1 / 0)
    source.put("hunter2", partition_key="acme", id="upload-1")
    with caplog.at_level(logging.DEBUG, LOGGER):
        burst(source, worker_id="w1")
    records = [record for record in caplog.records if "upload-1" in record.getMessage()]
    assert len(records) >= 2
    for record in records:
        context = {
            name: getattr(record, name)
            for name in ("queue", "job_id", "task_name", "partition_key", "worker_id")
        }
        assert context == {
            "queue": "uploads",
            "job_id": "upload-1",
            "task_name": "task",
            "partition_key": "acme",
            "worker_id": "w1",
        }
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize("retry_delay", [None, 60.0])
def test_what_a_task_raises_is_logged_unless_the_documented_filter_keeps_it_out(
    caplog, retry_delay
):
    code = example("reference/context", "class NoErrorTexts")
    made: dict[str, Any] = {}
    exec(code, made)  # noqa: S102 - ours
    kept_out = made["NoErrorTexts"]()
    logger = logging.getLogger(LOGGER)

    def said() -> str:
        caplog.clear()
        with caplog.at_level(logging.DEBUG, LOGGER):
            run_one(lambda context: int("CANARY"), retry_delay=retry_delay, id="job-x")
        return caplog.text

    assert "CANARY" in said()
    logger.addFilter(kept_out)
    try:
        text = said()
    finally:
        logger.removeFilter(kept_out)
    assert "CANARY" not in text
    assert "job job-x: builtins.ValueError" in text


def test_a_deep_recursion_is_a_dead_letter():
    def ping(context: TaskContext) -> None:
        pong(context)

    def pong(context: TaskContext) -> None:
        ping(context)

    outcome, _ = run_one(ping)
    assert outcome.kind is OutcomeKind.FAIL
    assert outcome.error_class == "builtins.RecursionError"
    assert len(outcome.traceback) <= 50_000
