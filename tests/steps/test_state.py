"""What happens to a job's saved steps, and to the job's other features."""

from datetime import UTC, datetime, timedelta

import pytest
from django.core.management import call_command

from tests.combined.attempts import Attempt, obey
from tests.contract.stores import every_store
from tests.queues.batches.helpers import Tasks
from tests.steps.helpers import enqueue, fails, run
from vtrr_django import Discard, JobYielded, current_job
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker, RunnerSetup
from vtrr_django.execution.run import Runner
from vtrr_django.models import JobStep
from vtrr_django.steps import records
from vtrr_django.testing import run_jobs

pytestmark = pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])


def run_slice(queue):
    """Run the next job until it first yields. Return its lease, or None."""
    tracker = LeaseTracker(queue.source, "worker", NoHooks(), RunnerSetup(interrupts=True))
    for lease in tracker.finish_and_lease([], 1):
        Runner().run(lease)
        tracker.finish_and_lease([lease], 0)
        return lease
    return None


def saved_ids(store):
    return set(JobStep.objects.using(store.history_alias).values_list("id", flat=True))


def recording(done):
    def task(self, label="", fail=False):
        self.step("first", done.append, f"{label}1")
        if fail:
            raise Discard
        self.step("second", done.append, f"{label}2")

    return task


@pytest.mark.parametrize(
    ("again", "runs"),
    [
        (lambda queue, job_id: queue.requeue(job_id), 1),
        (lambda queue, job_id: queue.requeue(job_id, restart=True), 2),
        (lambda queue, job_id: queue.requeue(restart=True), 2),
        (lambda queue, _: call_command("vtrr_requeue", "--restart", "--partition=a"), 2),
        (lambda queue, job_id: queue.copy(job_id), 2),
    ],
)
def test_a_failed_job_resumes_unless_it_is_restarted(store, queue, again, runs):
    done = []
    job_id = queue.task(recording(done)).enqueue(fail=True, partition_key="a")
    run_jobs(queue)
    queue.prune()
    again(queue, job_id)
    assert (run_jobs(queue).failed, done) == (1, ["1"] * runs)


def test_a_job_that_is_stopped_between_slices_can_be_requeued(store, queue):
    done = []
    job_id = queue.task(recording(done)).enqueue(partition_key="a")
    run_slice(queue)
    assert queue.stop(job_id) == "requested"
    assert (queue.find(job_id).stopped, run_jobs(queue).failed, done) == (True, 0, ["1"])
    queue.requeue(job_id)
    assert (run_jobs(queue).succeeded, done) == (1, ["1", "2"])


def test_a_failed_first_step_is_not_progress(store, queue):
    job = run(queue, lambda self: self.step("first", int, "x"), max_retries=0)
    assert (job.status, '"steps"' in job.payload, saved_ids(store)) == ("failed", False, set())


def test_a_restart_leaves_other_jobs_alone(store, queue):
    done = []
    job_id = queue.task(recording(done)).enqueue(partition_key="a")
    run_slice(queue)
    assert queue.requeue(job_id, restart=True) == []
    run_jobs(queue)
    assert done == ["1", "2"]


def test_a_new_job_with_the_same_id_has_no_steps(store, make_queue):
    queue, done = make_queue(RERUN_FINISHED_IDS=True), []
    task = queue.task(recording(done))
    for label in "ab":
        task.enqueue(label, id="same", partition_key=label)
        run_jobs(queue, interrupt=True)
    assert done == ["a1", "a2", "b1", "b2"]


def test_steps_are_pruned_with_their_job(store, queue):
    task = queue.task(recording([]))
    completed, failed, discarded = (task.enqueue(fail=n > 0, partition_key="a") for n in range(3))
    run_jobs(queue)
    cancelled = task.enqueue(partition_key="a")
    run_slice(queue)
    queue.cancel(cancelled)
    queue.discard(discarded)
    waiting = task.enqueue(partition_key="a")
    run_slice(queue)
    queue.prune()
    assert saved_ids(store) == {completed, failed, waiting}
    JobStep.objects.using(store.history_alias).update(
        updated_at=datetime.now(UTC) - timedelta(days=2)
    )
    queue.prune()
    assert saved_ids(store) == {failed, waiting}


@pytest.mark.stores("redis")
def test_a_failed_job_in_the_outbox_keeps_its_steps(store, queue):
    job_id = queue.task(recording([])).enqueue(fail=True, partition_key="a")
    assert [run_slice(queue).outcome.kind.value for _ in range(2)] == ["release", "fail"]
    queue.source.step_store().prune()
    assert saved_ids(store) == {job_id}


@every_store
def test_a_worker_that_has_lost_its_lease_saves_nothing_and_ends(store, queue):
    job_id = enqueue(queue, lambda self: obey())
    attempts = []
    for worker in ("old", "new"):
        store.lapse(queue.name, "old")
        [lease] = LeaseTracker(queue.source, worker, NoHooks()).finish_and_lease([], 1)
        attempts.append(Attempt(lease))
    old, new = attempts

    def late_step():
        with pytest.raises(JobYielded):
            current_job().step("x", str, "old")

    assert new.call(lambda: current_job().step("x", str, "new")) == "new"
    old.call(late_step)
    for attempt in attempts:
        attempt.end()
    assert queue.finish([old.lease.outcome]) == [False]
    rows = JobStep.objects.using(store.history_alias).exclude(name=records.FURTHEST)
    assert '\\"new\\"' in rows.get(id=job_id).state


@pytest.mark.extended
@every_store
def test_only_crashes_without_progress_reach_max_timeouts(store, make_queue):
    queue, crashes = make_queue(MAX_TIMEOUTS=2), []

    def task(self):
        for number in self.iterate("numbers", range(9)):
            if number not in crashes or number == 4:
                crashes.append(number)
                raise SystemExit

    job_id = enqueue(queue, task)
    for _ in range(10):
        run_jobs(queue)
        store.advance(queue.name, 3600)
    assert (crashes, queue.find(job_id).timeouts) == ([0, 1, 2, 3, 4, 4], 2)


def test_a_job_keeps_its_place_and_its_batch_and_does_not_expire(store, queue):
    tasks, done = Tasks(queue), []
    task = queue.task(recording(done))
    with queue.batch(then=tasks.then, partition_key="a") as batch:
        task.using(expires=60).enqueue("a")
    task.enqueue("b", partition_key="a")
    run_slice(queue)
    queue.archive()
    assert (queue.finish_batches(), queue.find_batch(batch.id).completed) == (0, 0)
    [job] = queue.lease(1)
    assert "expires" not in job.options  # Not even a worker of an earlier release would fail it.
    queue.release(job)
    run_jobs(queue, interrupt=True)
    assert (done, queue.find_batch(batch.id).completed) == (["a1", "a2", "b1", "b2"], 1)


@every_store
def test_resuming_needs_no_token_of_the_tenants_rate(store, make_queue):
    queue, done = make_queue(PARTITION_RATE="1/h"), []
    task = queue.task(recording(done))
    for label in "ab":
        task.enqueue(label, partition_key="a")
    run_jobs(queue, interrupt=True)
    assert done == ["a1", "a2"]


def test_a_fan_out_cannot_exceed_the_backlog_by_yielding(store, make_queue):
    queue = make_queue(PARTITION_BACKLOG={"full": 0}, RETRY=None)
    member = queue.task(name="member")(lambda self: None)
    queue.pause("full")

    def task(self):
        for _ in self.iterate("members", range(3)):
            member.enqueue(partition_key="full")

    assert run(queue, task).error_class.endswith("QuotaExceeded")
    assert queue.partitions("full")[0].ready == 1


def test_an_identical_job_waits_for_one_that_has_yielded(store, queue):
    done = []
    task = queue.task(recording(done), unique="until_started")
    first = task.enqueue(partition_key="a")
    run_slice(queue)
    second = task.enqueue(partition_key="a", priority=5)
    for _ in range(2):
        run_jobs(queue, interrupt=True)
        store.advance(queue.name, 60)
    assert done == ["1", "2", "1", "2"]
    assert [queue.find(job_id).id for job_id in (first, second)] == [first, second]


def test_a_request_does_not_join_a_requeued_job_that_skips_steps(store, queue):
    done, fail = [], fails(error=Discard)

    @queue.task(unique="until_started")
    def task(self):
        self.step("read", done.append, "read")
        fail()

    failed = task.enqueue(partition_key="a")
    run_jobs(queue)
    queue.requeue(failed)
    assert task.enqueue(partition_key="a") != failed
    assert (run_jobs(queue).succeeded, done) == (2, ["read", "read"])


def test_slices_count_as_worker_time_but_not_as_waits(store, queue):
    queue.task(recording([])).enqueue(partition_key="a")
    seconds = sum(run_slice(queue).outcome.runtime for _ in range(3))
    counted = queue.recorder.take()
    tenant = counted.tenants["a"]
    assert (tenant.worker_seconds, sum(tenant.waits.counts)) == (pytest.approx(seconds), 1)
    assert (counted.completed, counted.retried, counted.released) == (1, 0, 2)
