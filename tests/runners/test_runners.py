"""What every runner does with a job. Each test has its own tenant, and they share a worker."""

import re
import time
import uuid
from contextlib import ExitStack, contextmanager
from datetime import date
from decimal import Decimal

import pytest

from tests.admin import helpers as admin
from tests.api.signing import staff_user
from tests.backend import tasks as django_tasks
from tests.backend.helpers import on
from tests.contrib.celery.conftest import _django_db_helper  # noqa: F401 - a fixture
from tests.errors import invalid
from tests.queues.batches.helpers import summary
from tests.runners import runners
from tests.runners.project import jobs
from vtrr_django import ValidationError, tenant
from vtrr_django.client import RemoteQueue
from vtrr_django.domain.job.states import State
from vtrr_django.models import QueueTotals
from vtrr_django.queues.by_task.setting_aside import FRESH_SECONDS

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True)]
supported, unsupported = pytest.mark.supported, pytest.mark.unsupported

FAIL, RETRY = ["raise", "error"], ["retry"]
SNOOZE, DISCARD = ["raise", "snooze"], ["raise", "discard"]

QUICK = [runners.Worker, runners.RunJobs]
EXTENDED = [runners.OneCeleryTask, runners.SeveralCeleryTasks, runners.MakeFair]
EXTENDED += [runners.RemoteWorker]


@pytest.fixture(
    scope="module",
    params=[*QUICK, *(pytest.param(one, marks=pytest.mark.extended) for one in EXTENDED)],
)
def runner(request, django_db_setup, django_db_blocker, tmp_path_factory):
    with django_db_blocker.unblock(), ExitStack() as stack:
        yield request.param(tmp_path_factory.mktemp("runner"), stack)


@pytest.fixture(autouse=True)
def key():
    """The current tenant, which is also the label of the test's job."""
    with tenant(key := uuid.uuid4().hex):
        yield key


def seen(runner, label, name, count=0):
    return [attempt[name] for attempt in runner.attempts(label, count)]


def run_another_tenants_job(runner):
    """A worker that has run this job would also have run any earlier job that could start."""
    assert runner.run(other := uuid.uuid4().hex, partition_key=other).status == "completed"


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("plain", marks=supported("Arguments and results")),
        pytest.param("async", marks=supported("Async tasks")),
    ],
)
def test_a_job_gets_its_arguments_and_stores_its_result(runner, key, kind):
    values = {"id": uuid.uuid4(), "rows": [{"due": date(2030, 1, 2), "sum": Decimal("0.10")}, "é"]}
    job = runner.run(key, kind=kind, kwargs=values)
    assert (job.status, job.partition_key, len(runner.attempts(key))) == ("completed", key, 1)
    assert repr(runner.result(job)) == repr(values)


@supported("A shared EVENT_LOOP")
def test_the_jobs_of_a_process_share_an_event_loop(runner, key):
    uses = [runner.run(key, 0, kind="shared").result for _ in range(runner.slots + 1)]
    assert max(uses) > 1


@supported("A shared EVENT_LOOP")
@supported("Soft time limits")
def test_the_shared_loop_survives_a_soft_time_limit(runner, key):
    assert runner.run(key, 600, kind="shared").error_class.endswith("SoftTimeLimitExceeded")
    assert runner.run(key, 0, kind="shared").status == "completed"


def test_an_exception_fails_the_job(runner, key):
    job = runner.run(key, FAIL, FAIL, FAIL)
    assert (job.status, job.error_class) == ("failed", "builtins.ValueError")
    assert "No such file." in job.reason
    assert "in _raise" in job.traceback


@supported("RETRY")
@pytest.mark.parametrize("kind", ["plain", "async"])
def test_an_exception_is_retried_by_the_queues_policy(runner, key, kind):
    job = runner.run(key, FAIL, kind=kind)
    assert (job.status, seen(runner, key, "retries")) == ("completed", [0, 1])
    assert seen(runner, key, "own_id") == [job.id] * 2


def test_an_exception_is_retried_by_default_except_with_make_fair(runner, key):
    job = runner.run(key, FAIL, FAIL, kind="unset")
    expected = [0] if isinstance(runner, runners.MakeFair) else [0, 1]
    assert (job.status, seen(runner, key, "retries")) == ("failed", expected)


@supported("self.retry()")
def test_a_job_retries_up_to_its_tasks_limit(runner, key):
    runner.enqueue(key, *[RETRY] * 4)
    job = runner.finished(seen(runner, key, "id", 3)[-1])
    assert "MaxRetriesExceeded" in job.error_class
    assert (job.delivery_count, seen(runner, key, "retries")) == (2, [0, 1, 2])


@supported("Snooze")
def test_snoozing_uses_no_retry(runner, key):
    job = runner.run(key, *[SNOOZE] * 3)
    assert (job.status, seen(runner, key, "retries")) == ("completed", [0] * 4)


@unsupported("Snooze")
def test_snoozing_fails_the_job(runner, key):
    assert runner.run(key, SNOOZE).error_class == "vtrr_django.exceptions.Snooze"


@supported("Discard")
def test_a_discarded_job_fails_without_a_retry(runner, key, caplog):
    job = runner.run(key, DISCARD)
    assert (job.error_class, len(runner.attempts(key))) == ("vtrr_django.exceptions.Discard", 1)
    assert "No." in job.reason
    assert "\nvtrr_django.exceptions.Discard: No." not in runner.log() + caplog.text, "A traceback."


def start_order(runner, *options):
    """Enqueue a job for each dict, run them one at a time, and return the dicts in that order."""
    labelled = {uuid.uuid4().hex: one for one in options}
    with runner.occupied():
        with runner.occupied():
            runner.queue.pause()
            ids = [runner.enqueue(label, **one) for label, one in labelled.items()]
            runner.queue.resume()
        assert {runner.finished(job_id).status for job_id in ids} == {"completed"}
    return [labelled[label] for label in runner.journal.first_words("start") if label in labelled]


@supported("Fair order and priority")
def test_tenants_take_turns_by_their_shares(runner, key):
    basic, gold = {"partition_key": key}, {"partition_key": f"gold {key}"}
    runner.queue.set_partition(f"gold {key}", share=3)
    order = start_order(runner, *[basic] * 8, *[gold] * 8)
    assert (len(order), order[:8].count(gold)) == (16, 6)


@supported("Fair order and priority")
def test_priority_orders_a_tenants_jobs(runner):
    order = start_order(runner, *({"priority": priority} for priority in (3, 9, 0, 6)))
    assert [options["priority"] for options in order] == [9, 6, 3, 0]


@supported("Concurrency limits")
def test_a_tenant_at_its_limit_waits(runner, key):
    runner.queue.set_partition(key, limit=1)
    with runner.running(f"first {key}"):
        job_id = runner.enqueue(key)
        run_another_tenants_job(runner)
        assert runner.attempts(key) == []
    assert runner.finished(job_id).status == "completed"


@supported("Pauses and rates")
def test_a_paused_tenant_waits(runner, key):
    runner.queue.pause(key)
    job_id = runner.enqueue(key)
    run_another_tenants_job(runner)
    assert runner.attempts(key) == []
    runner.queue.resume(key)
    assert runner.finished(job_id).status == "completed"


@contextmanager
def paused(queue, task):
    queue.pause_task(task)
    time.sleep(FRESH_SECONDS)  # Until then, a lease that began before the pause can start a job.
    try:
        yield
    finally:
        queue.resume_task(task)


def wait_until_set_aside(runner, queue, *ids):
    runner.until(lambda: all((job := queue.job(one)) and job.is_set_aside for one in ids))


@supported("Pausing a task")
def test_a_paused_task_waits(runner, key):
    labels = [f"{number} {key}" for number in range(3)]
    with paused(runner.queue, runner.queue.name):
        ids = [runner.enqueue(label) for label in labels]
        wait_until_set_aside(runner, runner.queue, *ids)
        assert runner.queue.explain(ids[0]).codes[0] == "task_paused"
        assert started_jobs(runner, key) == []
    assert {runner.finished(job_id).status for job_id in ids} == {"completed"}
    assert [seen(runner, label, "retries") for label in labels] == [[0]] * 3


@supported("Pausing a task")
@supported("Concurrency limits")  # The test acts while a job is running.
def test_a_retry_of_a_paused_task_waits(runner, key):
    """Under Celery, it is a message that keeps the job's lease."""
    runner.enqueue(key, ["wait and retry", str(flag := runner.folder / key)])
    runner.attempts(key, 1)
    with paused(runner.queue, runner.queue.name):
        flag.touch()
        runner.until(lambda: any(job.is_set_aside for job in runner.queue.jobs("scheduled").jobs))
        assert seen(runner, key, "retries") == [0]
    assert seen(runner, key, "retries", 2) == [0, 1]


@supported("Pausing a task")
@supported("Django's tasks")
def test_a_paused_django_task_waits(runner):
    queue = runner.queues["async"]
    task = on(queue, django_tasks.echo)
    with paused(queue, task):
        result = task.enqueue()
        wait_until_set_aside(runner, queue, result.id)
    runner.until(lambda: result.refresh() or result.is_finished)
    assert (result.status, result.attempts) == ("SUCCESSFUL", 1)


@supported("Pauses and rates")
def test_a_retry_waits_for_its_tenants_rate(runner, key):
    runner.queue.set_partition(key, rate="1/h")
    runner.enqueue(key, RETRY)
    runner.attempts(key, 1)
    runner.until(lambda: runner.queue.partitions(key)[0].ready)
    run_another_tenants_job(runner)
    assert seen(runner, key, "retries") == [0]
    runner.queue.set_partition(key, rate="5/s burst 1")
    assert seen(runner, key, "retries", 2) == [0, 1]


def test_a_job_can_exceed_a_backlog_limit_with_one_successor(runner, key):
    job = runner.run(key, *[["fan out", successor := f"after {key}"]] * 3)
    assert job.error_class == "vtrr_django.exceptions.QuotaExceeded"
    assert seen(runner, successor, "tenant", 1) == ["full"]


@supported("Waiting for room")
@pytest.mark.parametrize("kind", ["plain", "async"])
def test_a_job_waits_for_room_without_running_or_using_a_retry(runner, key, kind):
    queue, file = runner.queues[kind], f"file of {key}"
    old = [runner.enqueue("old", kind=kind, partition_key="small", delay=600) for _ in range(2)]
    job_id = runner.enqueue(key, *[["add files", "small", file]] * 3, kind=kind)
    due_times = set()

    def has_checked_twice():
        if (job := queue.job(job_id)).state is State.SCHEDULED:
            due_times.add(job.ready_at)
        return len(due_times) > 2 and "backlog_full" in queue.explain(job_id).codes

    runner.until(has_checked_twice)
    queue.cancel(old)
    assert runner.finished(job_id, kind).status == "completed"
    assert seen(runner, key, "retries") == [0, 0]
    assert len(runner.attempts(file, 4)) == 4
    assert job_id not in "".join(line for line in runner.log().splitlines() if "ERROR" in line)


@supported("Waiting for room")
def test_jobs_that_fill_their_own_backlog_do_not_wait_for_each_other(runner, key):
    runner.queue.pause("crowded")
    steps = [["add files", "crowded", key]] * 20
    ids = [runner.enqueue(f"{key} {n}", *steps, partition_key="crowded") for n in range(5)]
    runner.queue.resume("crowded")
    assert {runner.finished(job_id).status for job_id in ids} == {"completed"}
    assert len(runner.attempts(key, 20)) == 20


@supported("Expiry")
def test_an_expired_job_fails_without_running_or_using_the_rate(runner, key):
    runner.queue.set_partition(key, rate="1/h")
    runner.queue.pause(key)
    late = runner.enqueue(key, expires=0.01)
    in_time = runner.enqueue(f"in time {key}", expires=600)
    time.sleep(0.02)
    runner.queue.resume(key)
    assert "expired" in runner.finished(late).reason
    assert (runner.finished(in_time).status, runner.attempts(key)) == ("completed", [])


@supported("Soft time limits")
def test_a_soft_time_limit_interrupts_the_job(runner, key):
    job = runner.run(key, ["wait", "/missing"], kind="soft")
    assert job.error_class.endswith(".SoftTimeLimitExceeded")


@supported("Jobs have the main thread")
def test_a_job_runs_on_the_main_thread(runner, key):
    runner.run(key)
    assert seen(runner, key, "has_main_thread") == [True]


@supported("Hard time limits")
def test_a_job_runs_again_after_its_hard_time_limit(runner, key):
    job = runner.run(key, ["wait", "/missing"], kind="hard")
    assert (job.status, seen(runner, key, "timeouts")[:2]) == ("completed", [0, 1])


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("soft", marks=unsupported("Soft time limits")),
        pytest.param("hard", marks=unsupported("Hard time limits")),
    ],
)
def test_a_time_limit_that_was_not_enforced_is_logged(runner, key, kind, caplog):
    runner.run(f"quick {key}", kind=kind)
    assert "time limit" not in caplog.text
    assert runner.run(key, ["sleep", 0.35], kind=kind).status == "completed"
    assert [one.levelname for one in caplog.records if "time limit" in one.message] == ["WARNING"]


@supported("Unique jobs")
def test_requests_for_a_unique_job_are_merged_until_it_has_run(runner, key):
    runner.queues["unique"].pause(key)
    [first] = {runner.enqueue(key, kind="unique") for _ in range(3)}
    runner.queues["unique"].resume(key)
    runner.finished(first, "unique")
    second = runner.run(key, kind="unique")
    assert seen(runner, key, "id") == [first, second.id]


@supported("Unique jobs")
def test_a_new_unique_job_replaces_a_pending_retry(runner, key):
    first = runner.enqueue(key, ["retry later"], kind="unique")
    runner.attempts(key, 1)
    second = runner.run(key, ["retry later"], kind="unique")
    assert runner.queues["unique"].find(first).id == second.id


@supported("Unique jobs")
@supported("Concurrency limits")
def test_requests_during_a_unique_job_give_one_more_run(runner, key):
    options = {"unique": "until_started", "unique_on": ["label"]}
    with runner.running(key, **options) as first:
        [second] = {runner.enqueue(key, **options) for _ in range(3)}
        run_another_tenants_job(runner)
        assert seen(runner, key, "id") == [first]
    assert seen(runner, key, "id", 2) == [first, second]


def started_jobs(runner, key):
    return [seen["id"] for _, seen in runner.journal.said("start") if seen["tenant"] == key]


@supported("Locks")
def test_ordered_jobs_wait_for_retries_and_snoozes(runner, key):
    queue = runner.queues["ordered"]
    queue.pause(key)
    first, second, third = (
        runner.enqueue(f"{number} {key}", *steps, kind="ordered", priority=number)
        for number, steps in enumerate([(RETRY, SNOOZE), (FAIL, DISCARD), ()])
    )
    queue.resume(key)
    runner.finished(third, "ordered")
    assert started_jobs(runner, key) == [first, first, first, second, second, third]


@supported("Locks")
def test_a_retry_frees_a_lock_that_is_not_ordered(runner, key):
    first = runner.enqueue(key, ["retry later"], lock="x")
    second = runner.run(f"second {key}", lock="x")
    assert started_jobs(runner, key) == [first, second.id]
    runner.queue.cancel(first)


@supported("Locks")
@supported("Concurrency limits")
def test_a_job_waits_for_a_running_holder_in_another_queue(runner, key):
    with runner.running(f"first {key}", lock="endpoint"):
        job_id = runner.enqueue(key, kind="ordered")
        assert runner.run(f"other {key}", kind="ordered", lock="other").status == "completed"
        assert runner.attempts(key) == []
    assert runner.finished(job_id, "ordered").status == "completed"


@supported("Locks")
@pytest.mark.parametrize("kind", ["plain", pytest.param("atomic", marks=supported("atomic"))])
def test_a_lock_is_passed_on_without_maintenance(runner, key, kind):
    """Waiting for maintenance after each job would exceed the deadline."""
    ids = runner.tasks[kind].using(lock="x").queue([{"args": [key]}] * 12)
    runner.finished(ids[-1], kind)
    assert started_jobs(runner, key) == ids


@supported("Locks")
@supported("Django's tasks")
def test_django_tasks_run_in_order(runner):
    task = on(runner.queues["async"], django_tasks.stubborn, lock="x", ordered=True)
    ids = [task.enqueue(failures).id for failures in (2, 0)]
    first, second = (runner.finished(job_id, "async") for job_id in ids)
    assert (first.delivery_count, first.finished_at <= second.started_at) == (2, True)


@supported("Celery calls to a @queue.task")
def test_celery_calls_to_a_unique_task_give_one_job(runner, key):
    queue = runner.queues["unique"]
    queue.pause()
    calls = [runner.app.send_task(queue.name, [key], queue=queue.name) for _ in range(3)]
    runner.until(lambda: all(f"message {call.id}" in runner.log() for call in calls))
    waiting = queue.jobs("ready").jobs
    queue.resume()
    assert [job.id for job in waiting] == seen(runner, key, "id", 1)[:1]


@supported("Batches")
def test_a_batch_calls_back_with_its_counts(runner, key):
    with runner.queue.batch(then=runner.tasks["async"]) as batch:
        runner.enqueue(key, RETRY)
        runner.enqueue(f"failed {key}", DISCARD)
        later = runner.enqueue(f"later {key}", delay=3600)
    runner.queue.cancel(later)
    callback = runner.finished(batch.id, "async")
    assert (callback.status, callback.partition_key) == ("completed", key)
    assert callback.args == [summary(batch.id, completed=1, failed=1, cancelled=1)]


@unsupported("Batches")
def test_a_batch_is_rejected(runner):
    with invalid("queue"):
        runner.queue.batch()


@supported("Progress")
def test_a_running_job_shows_its_progress_until_it_is_stopped(runner, key):
    job_id = runner.enqueue(key, ["report"])
    progress = runner.until(lambda: runner.queue.find(job_id).progress)
    assert (progress.percent, progress.text) == (50, "Half\ufffd")
    assert runner.queue.stop(job_id) == "requested"
    assert (runner.finished(job_id).stopped, len(runner.attempts(key))) == (True, 1)


@unsupported("Progress")
def test_progress_that_is_not_saved_is_logged(runner, key):
    assert runner.run(key, ["report once"]).progress is None
    assert re.search(r"WARNING.*progress\(\)", runner.log())


@supported("Stopping")
def test_a_job_that_notices_a_request_to_stop_fails(runner, key):
    assert (runner.run(key, ["stop"]).stopped, len(runner.attempts(key))) == (True, 1)


@unsupported("Stopping")
def test_a_request_to_stop_is_rejected(runner, key):
    with runner.running(key) as job_id, invalid("job_id"):
        runner.queue.stop(job_id)


def hanging_process(runner, label):
    return runner.until(lambda: dict(runner.journal.said("hanging")).get(label))


@supported("Forced stops")
@pytest.mark.parametrize("how", ["a blocking call", "C code that holds the GIL"])
def test_a_forced_stop_ends_the_process_before_the_lock_passes_on(runner, key, how):
    job_id = runner.enqueue(key, ["hang", key, how], kind="hung", lock="file")
    check = ["check process", hanging_process(runner, key)]
    next_id = runner.enqueue(f"next {key}", check, kind="hung", lock="file")
    assert runner.queues["hung"].stop(job_id, force=True) == "requested"
    job = runner.finished(job_id, "hung")
    assert (job.stopped, "forced" in job.reason, len(runner.attempts(key))) == (True, True, 1)
    assert runner.finished(next_id, "hung").status == "completed"


@supported("Forced stops")
def test_a_retry_can_be_forced_to_stop_and_be_requeued(runner, key):
    job_id = runner.enqueue(key, RETRY, ["hang", key, "a loop"], kind="hung")
    hanging_process(runner, key)
    runner.queues["hung"].stop(job_id, force=True)
    assert runner.finished(job_id, "hung").stopped
    assert runner.queues["hung"].requeue(job_id) == [job_id]
    assert runner.finished(job_id, "hung").status == "completed"


@unsupported("Forced stops")
def test_a_forced_stop_names_the_worker_to_restart(runner, key, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.explain.job_reasons.ANSWER_SECONDS", -10)
    with runner.running(key) as job_id:
        try:
            runner.queue.stop(job_id, force=True)
            advice = runner.queue.explain(job_id).reasons[0].hint
        except ValidationError as error:
            advice = str(error)
        assert runner.queue.find(job_id).worker_id in advice
        assert "restart" in advice.lower()
    assert runner.finished(job_id).status == "completed"


@supported("run_now()")
def test_a_retry_can_run_now(runner, key):
    job_id = runner.enqueue(key, ["retry later"])

    def run_now():
        # Under make_fair(), the retry is a new job.
        scheduled = runner.queue.jobs("scheduled", partition_key=key).jobs
        return runner.queue.run_now(scheduled[0].id if scheduled else job_id)

    runner.until(run_now)
    assert seen(runner, key, "retries", 2) == [0, 1]


@supported("run_now()")
def test_the_admin_lists_and_runs_a_retry(runner, key, settings):
    settings.ROOT_URLCONF = "tests.admin.urls"
    client = admin.log_in(staff_user(is_superuser=True))
    runner.enqueue(key, ["retry later"])

    url = admin.queue_url(runner.queue, "retries", partition=key)
    runner.until(lambda: admin.get_page(client, url).select(".vtrr-jobs"))
    url = admin.queue_url(runner.queue, "run_retries", partition=key)
    confirmation = admin.get_page(client, url)
    assert confirmation.texts("#content button") == ["Run 1 retry now"]
    admin.confirm_run(client, confirmation)

    assert seen(runner, key, "retries", 2) == [0, 1]


@supported("Resumable jobs")
def test_a_job_resumes_after_a_pause_and_a_retry(runner, key):
    job_id = runner.enqueue(key, *[["resume", key]] * 3)
    runner.attempts(key, 1)
    runner.until(lambda: runner.queue.find(job_id).status == "waiting")
    runner.queue.resume(key)
    assert runner.finished(job_id).status == "completed"
    items = [item for label, item in runner.journal.said("resumed") if label == key]
    assert (items, seen(runner, key, "retries")) == (["step", *range(100), 99], [0, 0, 1])


@supported("Resumable jobs")
def test_a_step_whose_result_cannot_be_saved_is_not_retried(runner, key):
    job = runner.run(key, ["retry a refused step"])
    assert ("Cannot store an object" in job.reason, seen(runner, key, "retries")) == (True, [0])


@unsupported("Resumable jobs")
def test_a_step_fails_its_job(runner, key):
    assert runner.run(key, ["step"]).error_class.endswith("ValidationError")


@supported("atomic")
@pytest.mark.parametrize("fails", [False, True])
def test_an_atomic_job_keeps_its_writes_only_if_it_completes(runner, key, fails):
    job = runner.run(key, ["write", fails], kind="atomic")
    kept = QueueTotals.objects.filter(queue=f"written by {job.id}").exists()
    assert (job.status, kept) == (("failed", False) if fails else ("completed", True))


@unsupported("atomic")
def test_an_atomic_task_is_rejected(runner):
    with invalid("atomic"):
        runner.plan.declare_task(RemoteQueue(base_url=runner.url), "atomic")


@supported("TENANT_SCOPE")
def test_each_attempt_runs_in_its_tenants_scope(runner, key):
    runner.enqueue(key, RETRY)
    assert seen(runner, key, "scope", 2) == [key, key]


@unsupported("TENANT_SCOPE")
def test_a_worker_warns_that_it_ignores_the_scope(runner, key):
    runner.run(key)
    assert seen(runner, key, "scope") == [None]
    assert re.search("WARNING.*TENANT_SCOPE", runner.log())


@supported("CONTEXT")
def test_each_attempt_has_the_context_of_its_own_request(runner, key):
    with jobs.using_value(jobs.request_id, "request 1"):
        runner.enqueue(key, RETRY)
    assert seen(runner, key, "request_id", 2) == ["request 1"] * 2
    runner.run(f"next {key}")
    assert seen(runner, f"next {key}", "request_id") == [None]


@supported("Current job and tenant")
def test_a_job_knows_its_id_and_tenant(runner, key):
    job = runner.run(key, partition_key=f"own {key}")
    assert (seen(runner, key, "id"), seen(runner, key, "tenant")) == ([job.id], [f"own {key}"])


@supported("job_started")
def test_job_started_is_sent_before_the_job_runs(runner, key):
    job = runner.run(key)
    events = [one.what for one in runner.journal.entries() if one.words[0] in (job.id, key)]
    assert events[:2] == ["job_started", "start"]


@supported("job_finished and job_retried")
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ([], ["completed"]),
        ([DISCARD], ["failed"]),
        pytest.param([["stop"]], ["stopped"], marks=supported("Stopping")),
        pytest.param([FAIL, SNOOZE], ["completed", "retry", "snooze"], marks=supported("RETRY")),
    ],
)
def test_each_outcome_sends_a_signal(runner, key, steps, expected):
    job_id = runner.enqueue(key, *steps)

    def sent():
        events = [event for one, event in runner.journal.said("outcome") if one == job_id]
        return [one for one in events if one != "release"]  # As when its prefetch is slow.

    runner.until(lambda: len(sent()) >= len(expected))
    assert sorted(sent()) == expected  # Different processes may send them.


@supported("Schedules")
def test_a_schedule_runs_a_job_for_each_tenant(runner):
    """The runner has fired it before its start."""
    assert sorted(seen(runner, "yearly", "tenant", 2)) == jobs.tenants()


@supported("Django's tasks")
def test_a_django_task_is_retried_and_has_a_result(runner, key):
    result = on(runner.queues["async"], django_tasks.describe).enqueue(fail_until=1)
    runner.until(lambda: result.refresh() or result.is_finished)
    assert (result.return_value["tenant"], result.attempts, len(result.errors)) == (key, 2, 1)


def finish_django_task(runner, task, *args, kind="async", **options):
    result = on(runner.queues[kind], task, **options).enqueue(*args)
    runner.until(lambda: result.refresh() or result.is_finished)
    return result


@supported("Django's tasks")
def test_a_django_task_has_its_own_retries(runner):
    declared = finish_django_task(runner, django_tasks.stubborn, 3)
    own = finish_django_task(runner, django_tasks.stubborn, 3, max_retries=0)
    assert (declared.status, declared.attempts, own.attempts) == ("SUCCESSFUL", 4, 1)


@supported("Time limits of Django's tasks")
def test_a_django_task_has_its_own_soft_time_limit(runner):
    [error] = finish_django_task(runner, django_tasks.limited, 60).errors
    assert error.exception_class_path.endswith(".SoftTimeLimitExceeded")


@supported("Time limits of Django's tasks")
def test_a_django_task_has_its_own_hard_time_limit(runner):
    result = finish_django_task(runner, django_tasks.stuck_once, 60, kind="hard")
    assert (result.status, result.attempts) == ("SUCCESSFUL", 2)


@unsupported("Time limits of Django's tasks")
def test_a_django_tasks_time_limit_that_was_not_enforced_is_logged(runner, caplog):
    assert finish_django_task(runner, django_tasks.limited, 0.35).status == "SUCCESSFUL"
    assert [one.levelname for one in caplog.records if "time limit" in one.message] == ["WARNING"]


@supported("Django's tasks")
def test_a_batch_of_django_tasks_calls_back(runner):
    queue = runner.queues["async"]
    with queue.batch(then=on(queue, django_tasks.echo)) as batch:
        for failures in (0, 1):
            on(queue, django_tasks.stubborn, max_retries=0).enqueue(failures)
    job = runner.finished(batch.id, "async")
    assert job.args == [summary(batch.id, completed=1, failed=1)]


@unsupported("Django's tasks")
def test_a_django_task_is_postponed(runner):
    queue = runner.queues["async"]
    job_id = on(queue, django_tasks.echo).enqueue().id
    runner.until(lambda: re.search(f"ERROR.*{django_tasks.echo.module_path}", runner.log()))
    assert runner.until(lambda: queue.cancel(job_id)) == [job_id]
