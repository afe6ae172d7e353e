"""A maintenance step with much to do pauses, so that the other steps can run."""

from datetime import UTC, datetime, timedelta

import pytest
from django.core.management import call_command

from tests.contract.jobs import drain
from tests.contract.test_retention import add_history, completed
from vtrr_django.api.maintenance import RequestMaintenance
from vtrr_django.contrib.celery.triggers import reclaim
from vtrr_django.domain import turns
from vtrr_django.engines.shared.retention import Pruner
from vtrr_django.execution import maintenance
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.maintenance import MaintenanceThread, create_steps
from vtrr_django.models import Batch, JobProgress, JobStep
from vtrr_django.queues.queue import Queue

pytestmark = pytest.mark.stores("sqlite", "postgres", "redis")

ROWS = 2500
LIMITS = [{"HISTORY_TTL": 3600}, {"COMPLETED_RETENTION": 0}, {}]


@pytest.fixture(autouse=True)
def _one_chunk_per_turn(monkeypatch):
    monkeypatch.setattr(turns, "TURN_SECONDS", 0.0)
    monkeypatch.setattr(maintenance, "FIRST_PRUNE", 0.0)
    monkeypatch.setattr(maintenance, "ARCHIVE_INTERVAL", 0.0)


@pytest.fixture
def events(monkeypatch):
    """A list with "a" for each run of the step "archive", and a queue for each pruned chunk."""
    events, delete, archive = [], Pruner._delete, Queue.archive
    monkeypatch.setattr(Pruner, "_delete", lambda at, *a: events.append(at.queue) or delete(at, *a))
    monkeypatch.setattr(Queue, "archive", lambda queue: events.append("a") or archive(queue))
    return events


def with_old_history(queue, rows=ROWS):
    add_history(queue, [("acme", 7200)] * rows)
    return queue


def thread_for(*queues):
    return MaintenanceThread([LeaseTracker(one.source, "worker", NoHooks()) for one in queues])


def assert_took_turns(events):
    text = "".join("a" if one == "a" else "p" for one in events)
    assert text.count("p") >= 2
    assert "pp" not in text


@pytest.mark.parametrize("limits", LIMITS)
@pytest.mark.parametrize("runner", ["worker", "server"])
def test_other_steps_run_between_the_chunks_of_pruning(make_queue, events, runner, limits):
    queue = with_old_history(make_queue(**limits))
    run = thread_for(queue).tick if runner == "worker" else RequestMaintenance(queue).run_due
    for _ in range(20):  # No interval passes, and only the first round can claim the step.
        run()
    assert completed(queue).count() == (0 if limits else 1000)
    assert_took_turns(events)


def test_beat_finishes_pruning_and_runs_the_other_steps_meanwhile(make_queue, events, monkeypatch):
    monkeypatch.setattr(reclaim, "_steps", {})
    queue = with_old_history(make_queue(HISTORY_TTL=3600))
    reclaim.run(queue)
    reclaim.finish([queue])
    assert not completed(queue).exists()
    assert_took_turns(events)


def test_a_round_prunes_only_one_of_several_queues(make_queues, events):
    queues = list(map(with_old_history, make_queues(*[{"HISTORY_TTL": 3600}] * 2)))
    thread = thread_for(*queues)
    for _ in range(30):
        thread.tick()
    assert [one for one in events if one != "a"] == [one.name for one in queues] * 3
    assert_took_turns(events)


def test_a_burst_worker_prunes_everything_before_it_exits(make_queue):
    thread = thread_for(queue := with_old_history(make_queue(HISTORY_TTL=3600)))
    thread.final_steps = ["prune"]
    thread.stop()
    thread.finalize()
    assert not completed(queue).exists()


@pytest.mark.parametrize("command", [["vtrr_prune"], ["vtrr_reclaim", "--prune"]])
def test_a_command_prunes_everything(make_queue, command):
    queue = with_old_history(make_queue(HISTORY_TTL=3600))
    call_command(*command, queue=[queue.name], verbosity=0)
    assert not completed(queue).exists()


def test_an_error_ends_the_turns_until_the_next_interval(make_queue, monkeypatch):
    step = create_steps(with_old_history(make_queue(HISTORY_TTL=3600)).source)["prune"]
    step.run()
    assert step.is_due
    monkeypatch.setattr(Pruner, "_delete", None)
    assert step.try_run()
    assert not step.is_due


@pytest.mark.parametrize("model", [JobProgress, JobStep])
def test_the_rows_of_ended_jobs_are_deleted_in_turns(make_queue, model):
    queue, long_ago = make_queue(), datetime.now(UTC) - timedelta(days=9)
    rows = model.objects.using(queue.config.database)
    fields = {"queue": queue.name, "updated_at": long_ago, "enqueued_at": long_ago}
    fields |= {"done": 1} if model is JobProgress else {}
    rows.bulk_create(model(id=str(number), **fields) for number in range(500))
    step, counts = create_steps(queue.source)["prune"], set()
    while step.is_due:
        step.run()
        counts.add(rows.count())
    assert counts >= {300, 100, 0}


def test_many_batches_are_checked_in_turns(make_queue):
    queue = make_queue()
    rows = Batch.objects.using(queue.config.database)
    fields = {"queue": queue.name, "created_at": datetime.now(UTC)}
    rows.bulk_create(Batch(id=str(number), **fields) for number in range(201))
    step = create_steps(queue.source)["finish"]
    step.run()
    assert step.is_due
    assert rows.filter(finished_at=None).exists()
    maintenance.finish_paused([step])
    queue.finish_batches(changed_only=True)
    assert not rows.filter(finished_at=None).exists()


def test_the_records_of_ended_jobs_are_deleted_in_turns(make_queue, store):
    if store.name != "redis":
        pytest.skip("Only Redis queues have records.")
    queue = make_queue(RELIABLE_ENQUEUE=True, COMPLETED_RETENTION=0)
    queue.put_all([{"task": "t"}] * 600)
    drain(queue.engine, 600)
    records = queue.engine.records.rows.of("")
    step = create_steps(queue.source)["archive"]
    step.run()
    assert (records.count(), step.is_paused) == (100, True)
    step.run()
    assert (records.count(), step.is_paused) == (0, False)
